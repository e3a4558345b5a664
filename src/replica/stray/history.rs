//! Reads the standby's MVCC history and current keys to find what other clients wrote to the
//! stream's keys.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::{GetOptions, Txn, TxnOp, TxnOpResponse};
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::{PageSize, Pager};
use etcd_syncer_base::etcd::pb::storagepb;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{
    Cluster, Failure, Responder, Watch, WatchMessage, over, to_stored_key_value,
};
use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout};

use super::suspects::StrayWrite;
use super::watermark::{OwnRevisions, Watermark, WatermarkReading};
use crate::keys::key_diff::{Difference, differences};
use crate::standby::{EtcdStandby, KeyValue, summarize_page};
use crate::{LedgerParts, read_recorded_state};

/// The longest history that is read. etcd loads all of it into memory, and again for each 1,000
/// revisions that it sends.
const REVISIONS_MAX: i64 = 50_000;
/// The limit on the stray writes that one read collects. Each counts with an overhead of
/// `WRITE_BYTES`.
const FOUND_BYTES_MAX: usize = 16 << 20;
const WRITE_BYTES: usize = 128;
const READ_WITHIN: Duration = Duration::from_secs(15);
const PROGRESS_REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// Older etcd versions can send a progress notification ahead of pending events, which they send
/// every 100 ms. With those versions, a watch counts as caught up after this long without an event.
const QUIET: Duration = Duration::from_millis(500);

/// The stray writes in a range of revisions, oldest first.
#[derive(Debug, Default)]
pub(crate) struct FoundWrites {
    pub(crate) writes: Vec<StrayWrite>,
    /// There may be more, which only a comparison of all keys can find.
    pub(crate) is_partial: bool,
}

impl FoundWrites {
    pub(super) fn unknown() -> Self {
        Self { writes: Vec::new(), is_partial: true }
    }
}

/// Why a read of the history ended early.
enum Interrupted {
    Compacted(i64),
    Failed(Failure),
}

impl From<Failure> for Interrupted {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Read access to the history of a stream whose keys are exclusive.
#[derive(Clone, Copy)]
pub(crate) struct History<'a> {
    pub(super) cluster: &'a Cluster,
    stream: &'a str,
    pub(super) scope: &'a Scope,
}

impl<'a> History<'a> {
    /// `None` without a client, or for a shared scope, where other writers are expected.
    pub(crate) fn of(
        cluster: Option<&'a Cluster>,
        stream: &'a str,
        scope: &'a Scope,
    ) -> Option<Self> {
        let cluster = cluster.filter(|_| !scope.is_shared())?;
        Some(Self { cluster, stream, scope })
    }

    /// Reads the current watermark with one linearizable read, which adds nothing to the raft log.
    pub(crate) async fn reading(self) -> Result<WatermarkReading, Failure> {
        let keys = [
            reserved::checkpoint_key(self.stream),
            reserved::padding_key(self.stream),
            reserved::verified_key(self.stream),
        ];
        let gets = keys.each_ref().map(|key| TxnOp::get(key.as_ref(), None));
        let response = self.cluster.txn(&Txn::new().and_then(gets)).await?;
        let revision = Responder::of(response.header())?.revision;
        let mut found = response.op_responses().into_iter().map(|op| match op {
            TxnOpResponse::Get(mut get) => get.take_kvs().pop(),
            TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) | TxnOpResponse::Txn(_) => None,
        });
        let [checkpoint, padding, verified] = keys.map(|_| found.next().flatten());
        let versions = checkpoint.iter().chain(&padding).map(|kv| kv.version());
        let own = versions.sum();
        Ok(WatermarkReading {
            now: Watermark { revision, own },
            checkpoint_at: checkpoint.map_or(0, |kv| kv.mod_revision()),
            stored: verified.and_then(|kv| Watermark::decode(kv.value())),
        })
    }

    /// The stray writes between `since` and `until`. Sends no request if no other client has
    /// created a revision.
    pub(super) async fn writes(
        self,
        since: Watermark,
        until: &WatermarkReading,
    ) -> Result<FoundWrites, Failure> {
        if until.now.is_clean_since(since) {
            return Ok(FoundWrites::default());
        }
        let reading = async {
            let mut after = since.revision.max(until.now.revision - REVISIONS_MAX);
            // A compaction drops the deletes at its own revision, so start one revision earlier to
            // detect that.
            let mut from = after.max(1);
            while after < until.now.revision {
                match self.watch(from, after, until).await {
                    Ok(mut found) => {
                        found.is_partial |= after > since.revision;
                        return Ok(found);
                    }
                    Err(Interrupted::Failed(failure)) => return Err(failure),
                    // The remaining history is still worth saving.
                    Err(Interrupted::Compacted(at)) => {
                        from = at;
                        after = at.max(after + 1);
                    }
                }
            }
            Ok(FoundWrites::unknown())
        };
        let late = || {
            Failure::Unknown(message!["reading the history did not finish within {READ_WITHIN:?}"])
        };
        let found = timeout(READ_WITHIN, reading).await;
        found.unwrap_or_else(|_| Err(late()))
    }

    /// Like `writes`, but reports a failure as a partial result. For commands, which then compare
    /// all keys instead of retrying.
    pub(crate) async fn writes_or_unknown(
        self,
        since: Watermark,
        until: &WatermarkReading,
    ) -> FoundWrites {
        let found = self.writes(since, until).await;
        found.unwrap_or_else(|failure| {
            tracing::warn!(%failure, "cannot read the standby's history");
            FoundWrites::unknown()
        })
    }

    /// Watches from revision `from`, and collects the stray writes after revision `after`.
    async fn watch(
        self,
        from: i64,
        after: i64,
        until: &WatermarkReading,
    ) -> Result<FoundWrites, Interrupted> {
        // Open all watches first, so that etcd serves them in one pass over its history.
        let checkpoint = KeyRange::single(&reserved::checkpoint_key(self.stream));
        let ranges = self.scope.standby_ranges().iter().chain([&checkpoint]);
        let opening = ranges.map(|range| self.cluster.watch(range, Some(Revision(from))));
        let mut watches = try_join_all(opening).await?;
        let opened = Instant::now();
        let is_ordered = self.orders_progress().await;
        let own = match watches.pop() {
            Some((watch, _)) if until.checkpoint_at >= from => {
                own_revisions(watch, until.checkpoint_at).await?
            }
            Some(_) | None => OwnRevisions::default(),
        };
        let mut found = FoundWrites::default();
        let mut bytes = 0;
        let revisions = after + 1..=until.now.revision;
        for (watch, _) in watches {
            let collect = |write: StrayWrite| {
                if revisions.contains(&write.revision) && !own.made(&write) {
                    bytes += WRITE_BYTES + write.key.len();
                    bytes += write.value.as_ref().map_or(0, Bytes::len);
                    found.is_partial |= bytes > FOUND_BYTES_MAX;
                    if !found.is_partial {
                        found.writes.push(write);
                    }
                }
            };
            let quiet_since = (!is_ordered).then_some(opened);
            read_up_to(watch, until.now.revision, quiet_since, collect).await?;
        }
        found.writes.sort_by_key(|write| write.revision);
        Ok(found)
    }

    async fn orders_progress(self) -> bool {
        match self.cluster.try_status().await {
            Ok(status) => status.parsed_version().is_some_and(Version::sends_progress_after_events),
            Err(failure) => {
                tracing::debug!(%failure, "the standby's version is unknown, assuming an old one");
                false
            }
        }
    }

    /// The current state of each key.
    pub(super) async fn current(self, keys: &[Bytes]) -> Result<Vec<StrayWrite>, Failure> {
        try_join_all(keys.iter().map(|key| self.read_at(key, 0))).await
    }

    /// The state of a key at `revision`; 0 means the latest.
    pub(super) async fn read_at(self, key: &Bytes, revision: i64) -> Result<StrayWrite, Failure> {
        let options = GetOptions::new().with_revision(revision);
        let mut response = self.cluster.get_large(key, options).await?;
        let missing = || storagepb::KeyValue { key: key.clone(), ..storagepb::KeyValue::default() };
        let found = response.take_kvs().pop();
        Ok(found.map_or_else(missing, |kv| to_stored_key_value(kv.0)).into())
    }

    /// Compares all keys at `revision` (0 means the latest) with `state`.
    pub(crate) async fn compare(
        self,
        state: &PrimaryState,
        revision: i64,
        mut visit: impl FnMut(Difference),
    ) -> Result<(), Failure> {
        let landmarks = crate::keys::key_diff::landmarks(self.scope, state);
        for (_, range) in self.scope.parts() {
            let mut pager = Pager::new(range.clone(), PageSize::adaptive(100), landmarks.clone());
            while let Some(request) = pager.request() {
                let options = over(&request.range, GetOptions::new())
                    .with_limit(request.api_limit())
                    .with_revision(revision);
                let mut response = self.cluster.get_large(request.range.start(), options).await?;
                let page: Vec<KeyValue> =
                    response.take_kvs().into_iter().map(KeyValue::from).collect();
                let seen = pager.advance(&request, summarize_page(&page, response.more()));
                let differing = differences(self.scope, state, &seen, page);
                differing.into_iter().for_each(&mut visit);
            }
        }
        Ok(())
    }
}

impl From<storagepb::KeyValue> for StrayWrite {
    fn from(event: storagepb::KeyValue) -> Self {
        Self {
            key: event.key,
            revision: event.mod_revision,
            value: (event.version > 0).then_some(event.value),
            lease: LeaseId(event.lease),
        }
    }
}

/// Collects the stream's own revisions from a watch on the checkpoint, up to revision `last`.
async fn own_revisions(mut watch: Watch, last: i64) -> Result<OwnRevisions, Interrupted> {
    let mut own = OwnRevisions::default();
    let mut reached = 0;
    while reached < last {
        match watch.receive().await? {
            WatchMessage::Compacted(at) => return Err(Interrupted::Compacted(at.0)),
            WatchMessage::Progress(_) => {}
            WatchMessage::Events(events) => {
                for event in events {
                    // A promotion record does not decode as a checkpoint, and revokes no lease with
                    // keys.
                    let revokes_next = Checkpoint::decode(&event.value)
                        .is_ok_and(|checkpoint| checkpoint.deletion.is_some());
                    reached = event.mod_revision;
                    own.insert(reached, revokes_next);
                }
            }
        }
    }
    Ok(own)
}

/// Reads a watch until it has delivered revision `last`. If `quiet_since` is set, to the time the
/// watch was opened, progress notifications count only after `QUIET` without events.
async fn read_up_to(
    mut watch: Watch,
    last: i64,
    mut quiet_since: Option<Instant>,
    mut visit: impl FnMut(StrayWrite),
) -> Result<(), Interrupted> {
    let mut reached = 0;
    let mut is_due = true;
    while reached < last {
        if is_due && quiet_since.is_none_or(|since| since.elapsed() >= QUIET) {
            watch.request_progress().await?;
        }
        let received = timeout(PROGRESS_REQUEST_INTERVAL, watch.receive()).await;
        is_due = received.is_err();
        match received.ok().transpose()? {
            None => {}
            Some(WatchMessage::Compacted(at)) => return Err(Interrupted::Compacted(at.0)),
            Some(WatchMessage::Progress(_))
                if quiet_since.is_some_and(|at| at.elapsed() < QUIET) => {}
            Some(WatchMessage::Progress(revision)) => reached = revision.0,
            Some(WatchMessage::Events(events)) => {
                quiet_since = quiet_since.map(|_| Instant::now());
                reached = events.last().map_or(reached, |event| event.mod_revision);
                events.into_iter().map(StrayWrite::from).for_each(&mut visit);
            }
        }
    }
    Ok(())
}

/// The keys with stray writes that no instance has saved and repaired yet, and the watermark up to
/// which that list is complete (`None` for a shared scope). Read-only, and safe while an instance
/// is running.
pub async fn unverified_keys(
    standby: &mut EtcdStandby,
    stream: &str,
    scope: &Scope,
) -> Result<(BTreeSet<Bytes>, Option<Watermark>), Fatal> {
    let cluster = standby.cluster().another_connection();
    let Some(history) = History::of(Some(&cluster), stream, scope) else {
        return Ok((BTreeSet::new(), None));
    };
    let reading = history.reading().await?;
    let found = history.writes_or_unknown(reading.verified(), &reading).await;
    let mut keys: BTreeSet<Bytes> = found.writes.into_iter().map(|write| write.key).collect();
    if found.is_partial {
        let known = read_recorded_state(standby, stream, LedgerParts::Everything).await?;
        if !known.checkpoint.is_consistent() || known.checkpoint.deletion.is_some() {
            return Ok((keys, None));
        }
        // The ledger is valid from its checkpoint until the next one, which is after the reading.
        let at = known.written_at.max(reading.now.revision);
        let note = |difference: Difference| keys.extend([difference.name]);
        history.compare(&known.state, at, note).await?;
    }
    Ok((keys, Some(reading.now)))
}
