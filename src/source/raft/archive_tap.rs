//! Passes committed entries to the archive, and tells it when they are complete. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_archive::Timeline;
use etcd_syncer_archive::write::{Identity, LivePrimary, LogSource, Recorder};
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::VersionRange;
use etcd_syncer_net::client::Role;
use etcd_syncer_net::peer::Transport;
use etcd_syncer_status::{COMMIT_INDEX_KNOWN_AFTER, InstanceFacts};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::shared_state::ActiveLearner;
use crate::control::Control;

const CONFIRM_EVERY: Duration = Duration::from_millis(500);

/// Archives one unbroken run of entries.
pub(super) struct ArchiveTap {
    recorder: Arc<Mutex<Recorder>>,
    _confirm_task: AbortOnDropHandle<()>,
}

impl ArchiveTap {
    pub(super) fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.recorder.lock()
    }
}

impl ActiveLearner<'_> {
    /// Starts archiving the entries after `checkpoint`. Every instance derives the same timeline
    /// from the checkpoint, whose digest key is replaced by a resync.
    pub(super) fn tap_after(
        &self,
        checkpoint: &Checkpoint,
        learner: MemberId,
    ) -> Option<ArchiveTap> {
        let timeline = Timeline::new(checkpoint.primary, learner, &checkpoint.ledger.digest_key);
        let end = checkpoint.log_position();
        self.tap(timeline, learner, end, checkpoint.etcd_versions)
    }

    /// Returns `None` without `--archive`. The members ran `versions_at_end` at the entry `end`.
    pub(super) fn tap(
        &self,
        timeline: Timeline,
        learner: MemberId,
        end: LogPosition,
        versions_at_end: Option<VersionRange>,
    ) -> Option<ArchiveTap> {
        let control = Arc::clone(&self.context.control);
        let primary = self.context.config.primary.clone()?;
        let archiver = Arc::clone(control.archiver.get()?);
        let versions = versions_at_end
            .into_iter()
            .chain(running(&self.transport))
            .reduce(VersionRange::union)?;
        let connect = Box::new(move || {
            control.with_discovered(primary.clone()).cluster(Role::PRIMARY, Duration::ZERO)
        });
        let identity = Identity::Learner(learner);
        let source =
            LogSource { timeline, learner, snapshots: Arc::new(LivePrimary { connect, identity }) };
        let recorder = Arc::new(Mutex::new(Recorder::new(archiver, source, end, versions)));
        let confirm_loop = keep_confirming(
            Arc::clone(&recorder),
            Arc::clone(&self.context.control),
            self.transport.clone(),
        );
        let _confirm_task = AbortOnDropHandle::new(tokio::spawn(confirm_loop));
        Some(ArchiveTap { recorder, _confirm_task })
    }
}

fn running(transport: &Transport) -> Option<VersionRange> {
    let at_join = transport.versions().map(|versions| versions.server);
    let versions = transport.voter_versions().into_iter().chain(at_join);
    versions.map(VersionRange::exactly).reduce(VersionRange::union)
}

async fn keep_confirming(
    recorder: Arc<Mutex<Recorder>>,
    control: Arc<Control>,
    transport: Transport,
) {
    let mut awaited = None;
    loop {
        tokio::time::sleep(CONFIRM_EVERY).await;
        awaited = awaited.or_else(|| current_commit_index(control.facts()));
        let running = running(&transport);
        let mut recorder = recorder.lock();
        let running = running.unwrap_or(recorder.versions);
        match awaited.take_if(|commit| commit.index <= recorder.end.index) {
            Some(commit) => {
                recorder.versions = running;
                recorder.confirm(commit.heard_at);
            }
            // An earlier version may have applied the entries that are still to come.
            None => recorder.versions = recorder.versions.union(running),
        }
    }
}

struct CommitIndex {
    index: RaftIndex,
    heard_at: Instant,
}

/// The primary's commit index with its time, if the leader has just been heard.
fn current_commit_index(facts: &InstanceFacts) -> Option<CommitIndex> {
    let learner = facts.learner.borrow().clone();
    let (since, heard) = learner.following_since.zip(learner.last_heard)?;
    // A learner that waits for its standby gets heartbeats, but no new commit index.
    let is_receiving = facts.replica.write_error.borrow().is_none()
        && learner.behind_since.is_none_or(|since| since.elapsed() < 4 * CONFIRM_EVERY);
    let is_current = heard >= since + COMMIT_INDEX_KNOWN_AFTER && heard.elapsed() < CONFIRM_EVERY;
    (is_receiving && is_current)
        .then(|| CommitIndex { index: RaftIndex(facts.committed()), heard_at: heard })
}
