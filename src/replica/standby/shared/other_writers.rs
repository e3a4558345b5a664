//! Monitors the other writers in a shared scope: counts their keys for the status page, and detects
//! deletions so that the replica can restore its keys.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::{WatchFilterType, WatchOptions, WatchStream};
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_net::client::{Cluster, Failure};
use futures_util::future::{BoxFuture, try_join_all};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{Copies, Detail, Ownership};

const SURVEY_PAUSE_MIN: Duration = Duration::from_secs(5);
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(120);
/// The pause after a survey, as a multiple of its duration.
const SURVEY_PAUSE_FACTOR: u32 = 100;
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Bounds the deleted keys that accumulate while the stream is halted. A survey finds the rest.
const DELETED_MAX: usize = 200_000;
const NAMES_SHOWN: usize = 3;
const NAME_CHARS_SHOWN: usize = 100;

/// A count of keys, with the names of the first few.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySample {
    pub count: u64,
    names: Vec<String>,
}

impl KeySample {
    pub fn of<'a>(keys: impl ExactSizeIterator<Item = &'a Bytes>) -> Self {
        Self::naming(NAMES_SHOWN, keys)
    }

    /// Counts `keys`, and keeps the first `shown` names.
    pub fn naming<'a>(shown: usize, keys: impl ExactSizeIterator<Item = &'a Bytes>) -> Self {
        let name = |key: &Bytes| {
            let name = String::from_utf8_lossy(key).escaped();
            match name.char_indices().nth(NAME_CHARS_SHOWN) {
                Some((end, _)) => format!("{}..", &name[..end]),
                None => name,
            }
        };
        Self { count: keys.len() as u64, names: keys.take(shown).map(name).collect() }
    }
}

impl fmt::Display for KeySample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = pluralize(self.count, "key");
        let names = self.names.join(", ");
        match self.count {
            0 => f.write_str(&keys),
            count if count > self.names.len() as u64 => write!(f, "{keys} ({names}, ..)"),
            _ => write!(f, "{keys} ({names})"),
        }
    }
}

/// The keys in a scope that the stream does not own, by [`Ownership`].
#[derive(Debug, Default)]
pub struct Survey {
    pub vacated: Vec<Bytes>,
    pub shadowed: Vec<Bytes>,
    pub foreign: Vec<Bytes>,
    /// A sample of all keys in the scope, for the landmarks of the next survey.
    sample: Vec<Bytes>,
}

impl Copies {
    pub fn survey<'a>(
        &'a self,
        cluster: &'a Cluster,
        scope: &'a [KeyRange],
        landmarks: &'a Landmarks,
    ) -> BoxFuture<'a, Result<Survey, Failure>> {
        Box::pin(async move {
            let mut survey = Survey::default();
            let mut count = 0_usize;
            let scan = self.scan(cluster, scope, landmarks, Detail::Revisions, |key, pair| {
                count += 1;
                if count.is_multiple_of(Landmarks::SPACING) {
                    survey.sample.push(key.clone());
                }
                match pair.ownership() {
                    Ownership::Deleted => survey.vacated.push(key),
                    Ownership::Shadowed => survey.shadowed.push(key),
                    Ownership::Foreign => survey.foreign.push(key),
                    Ownership::Absent | Ownership::Owned => {}
                }
            });
            scan.await?;
            Ok(survey)
        })
    }
}

/// The result of a survey, for the status page.
#[derive(Clone, Debug)]
pub struct SurveyCounts {
    pub foreign: KeySample,
    pub shadowed: KeySample,
}

/// Keys about which an operator must decide, for the status page.
#[derive(Clone, Debug)]
pub struct OwnerlessSample {
    pub keys: KeySample,
    /// The stream that owns them, unless its record is gone.
    pub stopped_stream: Option<String>,
}

/// The results of [`Self::observe`]. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct OtherWriters {
    pub counted: watch::Sender<Option<SurveyCounts>>,
    /// `None` until a shared stream has claimed the cluster.
    pub ownerless: watch::Sender<Option<OwnerlessSample>>,
    /// Requests an immediate survey.
    pub outdated: Arc<Notify>,
    /// Keys deleted by any writer. The replica drains this set and restores its own keys.
    pub deleted: watch::Sender<BTreeSet<Bytes>>,
}

impl OtherWriters {
    /// Watches and surveys the scope until the future is dropped.
    pub async fn observe(
        &self,
        cluster: &Cluster,
        copies: &Copies,
        scope: &[KeyRange],
    ) -> Infallible {
        let mut is_first = true;
        let mut landmarks = Landmarks::unavailable();
        loop {
            let Err(failure) = self.try_observe(cluster, copies, scope, &mut landmarks).await;
            if self.counted.send_replace(None).is_some() || std::mem::take(&mut is_first) {
                tracing::warn!(error = %failure, "cannot watch the shared keys, retrying");
            }
            cluster.switch_endpoint();
            sleep(RETRY_AFTER).await;
        }
    }

    /// Opens the watches first, so that the survey covers all earlier deletions.
    async fn try_observe(
        &self,
        cluster: &Cluster,
        copies: &Copies,
        scope: &[KeyRange],
        landmarks: &mut Landmarks,
    ) -> Result<Infallible, Failure> {
        // This call also logs in, which opening a watch would not trigger.
        let revision = cluster.read_header().await?.revision;
        let mut watches = Vec::new();
        for range in scope {
            let deletions = cluster
                .call(|to| async move {
                    let options = WatchOptions::new()
                        .with_range(range.request_end())
                        .with_start_revision(revision + 1)
                        .with_filters([WatchFilterType::NoPut])
                        .with_fragment();
                    let mut client = to.client.watch_client();
                    client.watch(range.start().as_ref(), Some(options)).await
                })
                .await?;
            watches.push(self.collect(deletions));
        }
        let surveys = async {
            loop {
                let began = Instant::now();
                *landmarks = self.survey(cluster, copies, scope, landmarks).await?;
                let pause = began.elapsed() * SURVEY_PAUSE_FACTOR;
                let pause = pause.clamp(SURVEY_PAUSE_MIN, SURVEY_PAUSE_MAX);
                let _is_early = timeout(pause, self.outdated.notified()).await;
            }
        };
        tokio::select! {
            failed = surveys => failed,
            Err(failure) = try_join_all(watches) => Err(failure),
        }
    }

    /// Returns the landmarks for the next survey.
    async fn survey(
        &self,
        cluster: &Cluster,
        copies: &Copies,
        scope: &[KeyRange],
        landmarks: &Landmarks,
    ) -> Result<Landmarks, Failure> {
        let Survey { vacated, shadowed, foreign, sample } =
            copies.survey(cluster, scope, landmarks).await?;
        self.deleted.send_modify(|keys| keys.extend(vacated));
        self.counted.send_replace(Some(SurveyCounts {
            foreign: KeySample::of(foreign.iter()),
            shadowed: KeySample::of(shadowed.iter()),
        }));
        Ok(sample.into_iter().collect())
    }

    async fn collect(&self, mut watch: WatchStream) -> Result<Infallible, Failure> {
        loop {
            let response = watch.message().await.map_err(|error| Failure::of(&error))?;
            let response = response.ok_or_else(|| Failure::Unknown("watch closed".into()))?;
            if response.canceled() {
                let reason = format!("watch cancelled: {}", response.cancel_reason());
                return Err(Failure::Unknown(reason.into()));
            }
            let keys = response.events().iter().filter_map(|event| event.kv());
            self.deleted.send_modify(|deleted| {
                let room = DELETED_MAX.saturating_sub(deleted.len());
                deleted.extend(keys.take(room).map(|kv| Bytes::copy_from_slice(kv.key())));
            });
        }
    }
}
