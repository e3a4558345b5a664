//! The facts about a running instance on which its tasks and the health rule decide. Tasks publish
//! them to watch channels, and the status only displays them.

use etcd_syncer_archive::write::ArchiveStatus;
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::text::Message;
use etcd_syncer_net::peer::Transport;
use etcd_syncer_replica::{ReplicaStatus, RevisionVerifier};
use etcd_syncer_roles::Survey;
use tokio::sync::watch;
use tokio::time::Instant;

use super::checks::Checks;
use super::learner::LearnerStatus;
use crate::page::archive::ArchiveSetup;
use crate::page::phase::Phase;
use crate::page::promotion::PromotionPage;
use crate::page::source::SourceView;
use crate::page::source_kinds::DEFAULT_SOURCE;

/// Data that the instance has received and not yet written. If the primary is lost, no other copy
/// may exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unwritten {
    Entries,
    Snapshot,
}

#[derive(Clone, Debug)]
pub struct Joined {
    pub primary: ClusterId,
    /// The learner's member id in the primary.
    pub member: MemberId,
    /// The transport, for its counters.
    pub transport: Transport,
    pub since: Instant,
}

/// Each channel has a fact that one task publishes, never an instruction.
#[derive(Debug)]
pub struct InstanceFacts {
    pub stream: String,
    /// Connection options to add to the commands that messages suggest.
    pub connections: Connections,
    pub started: Instant,
    /// The sources' `Control` has the sender.
    pub phase: watch::Receiver<Phase>,
    /// Why this passive instance could not take over from the active one, if the primary reports a
    /// reason.
    pub takeover_blocker: watch::Sender<Option<Message>>,
    pub checks: watch::Sender<Checks>,
    /// The primary's cluster id and the learner's member id, once known.
    pub joined: watch::Sender<Option<Joined>>,
    /// The standby's cluster id, once known.
    pub standby: watch::Sender<Option<ClusterId>>,
    pub source_name: &'static str,
    /// The status of a source without a learner.
    pub source: watch::Sender<SourceView>,
    pub learner: watch::Sender<LearnerStatus>,
    pub replica: ReplicaStatus,
    /// The comparison of the primary's revisions with the replicated ones. `None` if the primary's
    /// client URLs are unknown, or its status is denied.
    pub proof: watch::Sender<Option<RevisionVerifier>>,
    /// Up to this time, the standby was last verified to have the primary's writes.
    pub last_in_sync: watch::Sender<Option<Instant>>,
    /// The primary's error message, while it rejects the login of the revision check.
    pub primary_login_error: watch::Sender<Option<Message>>,
    /// The status of the guard of the old primary.
    pub promotion: watch::Sender<PromotionPage>,
    /// The latest records of both clusters, while their roles matter.
    pub sites: watch::Sender<Option<Survey>>,
    pub archive_setup: Option<ArchiveSetup>,
    pub archive: watch::Sender<ArchiveStatus>,
}

/// Copies a channel's value and releases its guard. The guard of `borrow` lasts until the end of
/// the caller's statement, where a second read would deadlock with a waiting writer.
pub(crate) fn latest<T: Clone>(channel: &watch::Sender<T>) -> T {
    channel.borrow().clone()
}

impl InstanceFacts {
    pub fn new(stream: &str) -> Self {
        Self {
            stream: stream.to_owned(),
            connections: Connections::default(),
            started: Instant::now(),
            phase: watch::channel(Phase::starting()).1,
            takeover_blocker: watch::Sender::new(None),
            checks: watch::Sender::default(),
            joined: watch::Sender::new(None),
            standby: watch::Sender::new(None),
            source_name: DEFAULT_SOURCE,
            source: watch::Sender::default(),
            learner: watch::Sender::default(),
            replica: ReplicaStatus::default(),
            proof: watch::Sender::new(None),
            last_in_sync: watch::Sender::default(),
            primary_login_error: watch::Sender::default(),
            promotion: watch::Sender::default(),
            sites: watch::Sender::default(),
            archive_setup: None,
            archive: watch::Sender::default(),
        }
    }

    /// Fixes the phase, for a test that has no source to publish it.
    pub fn set_phase(&mut self, phase: Phase) {
        self.phase = watch::channel(phase).1;
    }

    /// The time of the last contact with the primary, for any source.
    pub fn last_heard(&self) -> Option<Instant> {
        let learner = self.learner.borrow().last_heard;
        learner.or(self.source.borrow().last_heard)
    }

    /// The one definition of "busy": shutdown, a promotion and a handover of the lock all wait for
    /// this data.
    pub fn unwritten(&self) -> Option<Unwritten> {
        let phase = self.phase.borrow().clone();
        if phase == Phase::Installing(None) {
            return Some(Unwritten::Snapshot);
        }
        let has_entries = phase == Phase::Streaming && *self.replica.is_busy.borrow();
        has_entries.then_some(Unwritten::Entries)
    }

    /// True if the standby is current up to the last commit index that a leader has sent.
    pub fn is_drained(&self) -> bool {
        let committed = self.learner.borrow().leader_commit;
        let is_idle = *self.phase.borrow() == Phase::Streaming && !*self.replica.is_busy.borrow();
        is_idle && committed.0 > 0 && self.covered() >= committed && !self.has_deferred_changes()
    }

    /// True if the ledger lacks leases or users that the instance has received.
    pub fn has_deferred_changes(&self) -> bool {
        *self.phase.borrow() == Phase::Streaming
            && self.replica.follow.borrow().has_deferred_changes
    }

    /// The index up to which the standby is current. Entries that only wait for the next revision
    /// count, because no client would miss them.
    pub(crate) fn covered(&self) -> RaftIndex {
        let durable = self.replica.follow.borrow().durable;
        durable.max(*self.replica.covered.borrow())
    }

    /// The primary's commit index: the highest that the leader has sent or a member has reported at
    /// its client URL.
    pub fn committed(&self) -> u64 {
        let reported = self.proof.borrow().as_ref().and_then(|proof| proof.committed);
        let from_leader = self.learner.borrow().leader_commit;
        from_leader.max(reported.unwrap_or_default()).0
    }

    /// Forgets the facts of a stream that has ended.
    pub(crate) fn clear(&self) {
        self.joined.send_replace(None);
        self.standby.send_replace(None);
        self.source.send_replace(SourceView::default());
        self.learner.send_replace(LearnerStatus::default());
        self.proof.send_modify(|proof| *proof = proof.take().map(|_| RevisionVerifier::default()));
        self.replica.clear();
    }
}
