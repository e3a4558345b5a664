//! Gives an aligned standby each revision up to a snapshot's: reconstructs those that the primary
//! has compacted, and replays the others. Runs on the thread that reads the snapshot.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::ledger::checkpoint::Merged;
use etcd_syncer_model::pipeline::plan::UpdateOrigin;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, Contents};
use tokio::sync::oneshot;

use super::baseline::Baseline;
use super::diff::Before;
use super::error::InstallError;
use super::plan::{Gap, Plan};
use super::reader_event::ReaderEvent;
use super::reconstruct::{Reconstruction, deleted_at};
use super::replay_history::replay;
use super::steps::Steps;

pub(super) struct Revisions<'a, S> {
    pub(super) source: &'a S,
    pub(super) baseline: &'a Baseline,
    pub(super) send: &'a dyn Fn(ReaderEvent) -> bool,
}

/// How a reconstruction has ended.
enum Reconstructed {
    AllKeys,
    /// The difference must write the other keys.
    SomeKeys,
    /// The standby has no revision left, or the loop wants no further steps.
    Stopped,
}

/// The revision from which the snapshot has the primary's whole history.
pub(super) fn history_start(snapshot: &Contents) -> Revision {
    if snapshot.missing_revisions > 0 { snapshot.revision } else { snapshot.compaction.revision() }
}

impl<S: PageSource> Revisions<'_, S> {
    /// Adds steps for as long as the loop wants them.
    pub(super) fn add_to(&self, steps: &mut Steps<'_>) -> Result<(), InstallError> {
        let baseline = self.baseline;
        let has_history =
            baseline.is_consistent && history_start(steps.snapshot) <= self.replicated();
        // A part of a first copy must not count as a state to fail over to.
        let mut is_promotable = baseline.is_consistent && !baseline.is_first_copy;
        if !has_history {
            match self.reconstruct(steps)? {
                Reconstructed::AllKeys => {}
                Reconstructed::SomeKeys => is_promotable = false,
                Reconstructed::Stopped => return Ok(()),
            }
        }
        let origin =
            if is_promotable { UpdateOrigin::History } else { UpdateOrigin::Reconstructed };
        Ok(replay(self.source, &baseline.scope, origin, steps)?)
    }

    fn replicated(&self) -> Revision {
        self.baseline.replicated_revision.unwrap_or(Revision(1))
    }

    /// Leads to the first revision from which the snapshot's history can be replayed.
    fn reconstruct(&self, steps: &mut Steps<'_>) -> Result<Reconstructed, InstallError> {
        let Baseline { standby_revision: from, is_first_copy, ref scope, .. } = *self.baseline;
        let snapshot = steps.snapshot;
        let to = history_start(snapshot).max(self.replicated()).max(Revision(from.0 + 1));
        if from >= snapshot.revision {
            return Ok(Reconstructed::Stopped);
        }
        let earlier = (to < snapshot.revision)
            .then(|| snapshot::read_keys(self.source, to, &|_| true))
            .transpose()?;
        let keys = &earlier.as_ref().unwrap_or(snapshot).keys;
        let last_deleted = &deleted_at(self.source, to)?;
        let before = self.baseline.before(steps.state);
        let gap = Gap { from, to, before, keys, last_deleted, is_first_copy };
        let Some(plan) = self.plan(gap) else {
            return Ok(Reconstructed::Stopped);
        };
        // A copy through the client API shows no deletions.
        if snapshot.is_from_client_api()
            || !plan.deletes_exactly(to, last_deleted)
            || plan.is_incomplete
        {
            (self.send)(ReaderEvent::Merged(Merged { first: to, last: to }));
        }
        if let Some(foreign) = self.foreign_revisions(history_start(snapshot)) {
            (self.send)(ReaderEvent::Merged(foreign));
        }
        let ended =
            if plan.is_incomplete { Reconstructed::SomeKeys } else { Reconstructed::AllKeys };
        let reconstruction = Reconstruction { source: self.source, scope, keys, is_first_copy };
        if !reconstruction.run(plan, from, to, steps)? {
            return Ok(Reconstructed::Stopped);
        }
        (self.send)(ReaderEvent::Reconstructed);
        Ok(ended)
    }

    /// `None` if the loop has ended.
    fn plan(&self, gap: Gap<'_>) -> Option<Plan> {
        let Before { state, scope, .. } = gap.before;
        let changed = gap.changed().map(|(_, live)| live.key);
        let known = changed.filter(|key| state.key(key).is_some() && scope.contains(key));
        let (reply, stored) = oneshot::channel();
        (self.send)(ReaderEvent::LookUp(known.map(Bytes::copy_from_slice).collect(), reply));
        Some(gap.plan(&stored.blocking_recv().ok()?))
    }

    /// The standby's revisions that replication has not written, and that clients could read after
    /// the compaction. An interrupted installation has marked its own.
    fn foreign_revisions(&self, compacted: Revision) -> Option<Merged> {
        let baseline = self.baseline;
        let last = baseline.standby_revision;
        let own = match baseline.replicated_revision {
            Some(replicated) if baseline.is_consistent => replicated,
            Some(_) if !baseline.is_rejoining => return None,
            Some(_) | None => Revision(1),
        };
        let first = compacted.max(Revision(own.0 + 1));
        (first <= last).then_some(Merged { first, last })
    }
}
