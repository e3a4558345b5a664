//! Compares the mirror's keys in scope with the primary's, including their values. IO.
//!
//! A primary that got an old copy of its data directory back has the same cluster ID and members,
//! and can reach the same term, index and revision again. Only its keys show the other history.

use etcd_client::{GetOptions, KeyValue};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pager::{PageSize, PageSummary, Pager};
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_model::pipeline::resolve::DigestKey;
use etcd_syncer_net::client::Failure;
use parking_lot::Mutex;

use super::mirror::checksum;
use super::packed_keys::KeyState;
use super::{Interruption, Mirror, WatchedPrimary};

const PAGE_SIZE: PageSize = PageSize::adaptive(128);

/// The progress of one audit.
#[derive(Default)]
pub(super) struct Audit {
    /// One for each unfinished part of the scope.
    parts: Vec<Pager>,
}

pub(super) enum Step {
    Made,
    /// The primary has compacted the mirror's revision.
    Compacted(Revision),
}

impl Audit {
    pub(super) fn new(primary: &WatchedPrimary) -> Self {
        let landmarks = primary.landmarks.borrow().clone();
        let parts = primary.scope.parts();
        let parts = parts.map(|(part, _)| Pager::new(part.clone(), PAGE_SIZE, landmarks.clone()));
        Self { parts: parts.collect() }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.parts.is_empty()
    }

    /// Audits the remaining keys without pausing. The mirror must not advance meanwhile.
    pub(super) async fn finish(
        mut self,
        primary: &WatchedPrimary,
        mirror: &Mutex<Mirror>,
    ) -> Result<(), Interruption> {
        while !self.is_finished() {
            if let Step::Compacted(revision) = self.step(primary, mirror).await? {
                let why = message!["the primary has compacted revision {revision}"];
                return Err(Interruption::NeedsCopy(why));
            }
        }
        Ok(())
    }

    /// Compares one page, at the mirror's current revision.
    pub(super) async fn step(
        &mut self,
        primary: &WatchedPrimary,
        mirror: &Mutex<Mirror>,
    ) -> Result<Step, Interruption> {
        self.parts.retain(|pager| pager.rest().is_some());
        let Some((request, pager)) =
            self.parts.first_mut().and_then(|pager| Some((pager.request()?, pager)))
        else {
            return Ok(Step::Made);
        };
        let expected = {
            let mirror = mirror.lock();
            Expected {
                revision: mirror.revision(),
                keys: mirror.keys.range(&request.range).take(request.limit).collect(),
                digest_key: mirror.keyless.digest_key().clone(),
            }
        };
        let options = GetOptions::new().with_limit(request.api_limit());
        let page = match primary.read_at(&request.range, expected.revision, options).await {
            // The values in this page may be much larger than those in earlier pages.
            Err(Failure::TooLarge(_) | Failure::Unknown(_)) if pager.shrink() => {
                return primary.head().await.map(|_| Step::Made);
            }
            page => page?,
        };
        let Some(page) = page else {
            return Ok(Step::Compacted(expected.revision));
        };
        expected.compare(page.kvs())?;
        let summary = PageSummary {
            keys: page.kvs().len(),
            bytes: page.kvs().iter().map(|kv| kv.key().len() + kv.value().len()).sum(),
            continues_after: page.kvs().last().filter(|_| page.more()).map(KeyValue::key),
        };
        pager.advance(&request, summary);
        Ok(Step::Made)
    }
}

/// The mirror's side of a page.
struct Expected {
    revision: Revision,
    keys: Vec<(Vec<u8>, KeyState)>,
    digest_key: DigestKey,
}

impl Expected {
    /// Other revisions may be the result of a lost event. Another value under the same revisions
    /// cannot be.
    fn compare(&self, found: &[KeyValue]) -> Result<(), Interruption> {
        let on_primary = found
            .iter()
            .map(|kv| (kv.key(), [kv.create_revision(), kv.mod_revision(), kv.version()]));
        let mirrored = self.keys.iter().map(|(key, state)| {
            (key.as_slice(), [state.created.0, state.modified.0, state.version])
        });
        if on_primary.ne(mirrored) {
            let revision = self.revision;
            return Err(Interruption::NeedsCopy(message![
                "the primary's keys at revision {revision} differ from the replication metadata"
            ]));
        }
        for (kv, (_, state)) in found.iter().zip(&self.keys) {
            if checksum(self.digest_key.digest(kv.value())) != state.checksum {
                let (key, revision) = (kv.key().in_quotes(), state.modified);
                let why = message!["revision {revision} wrote another value to {key}"];
                return Err(Interruption::NewHistory(why.with_id("history-other-values")));
            }
        }
        Ok(())
    }
}
