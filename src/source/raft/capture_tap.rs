//! Passes committed entries to the capture log before they go to the standby, if `--capture` is
//! set.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::pb::raftpb::ConfState;
use etcd_syncer_base::etcd::wal::{Metadata, Snapshot};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::CommittedEntry;

use super::shared_state::{ActiveLearner, ReplicationState};
use crate::raft::capture::Capture;

impl ActiveLearner<'_> {
    /// Starts or repositions the capture, so that it continues after `checkpoint`.
    pub(super) fn start_capture(
        &self,
        state: &mut ReplicationState,
        checkpoint: &Checkpoint,
    ) -> Result<(), Fatal> {
        let Some(path) = &self.context.config.process.capture else {
            return Ok(());
        };
        if state.capture.is_none() {
            let us = Metadata { member: state.member, cluster: checkpoint.primary };
            // A log belongs to one learner, and each move between sites brings a new one.
            let directory = if self.context.config.topology().is_pair() {
                path.join(us.member.to_string())
            } else {
                path.clone()
            };
            tracing::info!(directory = %directory.display(), "capturing the log");
            let capture = Capture::start(directory, us).map_err(|error| {
                fatal![Cause::Failed, "cannot start the capture thread: {error}"]
            })?;
            state.capture = Some(capture);
        }
        if let Some(capture) = &mut state.capture {
            capture.set_position(position_of(checkpoint));
        }
        Ok(())
    }

    pub(super) async fn capture_entries(
        &self,
        state: &mut ReplicationState,
        entries: &[CommittedEntry],
    ) {
        if let Some(capture) = &mut state.capture {
            // The lowest etcd version among the primary's voters, whose rules apply to the entries.
            let version = self.transport.versions().map(|versions| versions.server);
            capture.write(entries, version).await;
        }
    }
}

fn position_of(checkpoint: &Checkpoint) -> Snapshot {
    let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect();
    Snapshot {
        index: checkpoint.index,
        term: checkpoint.term,
        // A log that starts at index 1 defines the members through its own conf changes.
        conf_state: (checkpoint.index > RaftIndex(0)).then(|| ConfState {
            voters: ids(&checkpoint.voters),
            learners: ids(&checkpoint.learners),
            ..ConfState::default()
        }),
        etcd_version: None,
    }
}
