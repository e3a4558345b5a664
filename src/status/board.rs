//! The shared status of an instance. Tasks publish to its watch channels, and the status page is
//! built from their latest values.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_syncer_archive::write::ArchiveStatus;
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::text::Message;
use etcd_syncer_net::peer::Transport;
use etcd_syncer_net::peer::stats::Channel;
use etcd_syncer_net::tls::Tls;
use etcd_syncer_replica::RevisionVerifier;
use etcd_syncer_replica::standby::PeerPort;
use etcd_syncer_roles::Survey;
use tokio::sync::watch;
use tokio::time::Instant;

use super::archive::ArchiveSetup;
use super::checks::Checks;
use super::events::Events;
use super::learner::LearnerStatus;
use super::members::{MemberPage, members};
use super::phase::Phase;
use super::promotion::PromotionPage;
use super::source::SourceView;
use super::source_kinds::DEFAULT_SOURCE;
use super::standby_space::SpacePage;
use super::write_rate::{Sample, WriteRate};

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

/// All status of an instance. Each field is a fact that one task publishes, never an instruction.
#[derive(Debug)]
pub struct Board {
    pub stream: String,
    /// The replicated keys, written as command-line options.
    pub scope: String,
    /// This instance's peer URL.
    pub url: String,
    /// Connection options to add to the commands that status messages suggest.
    pub connections: Connections,
    /// The TLS configuration of each connection that uses TLS.
    pub tls_configs: Vec<Tls>,
    /// Set if ordered writes are sent through the standby's peer port.
    pub peer_port: Option<PeerPort>,
    pub events: Events,
    /// The interval between checks of all keys in the standby, if enabled.
    pub check_every: Option<Duration>,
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
    pub standby_space: watch::Sender<Option<SpacePage>>,
    pub source_name: &'static str,
    /// The status of a source without a learner.
    pub source: watch::Sender<SourceView>,
    pub learner: watch::Sender<LearnerStatus>,
    pub replica: etcd_syncer_replica::ReplicaStatus,
    /// The comparison of the primary's revisions with the replicated ones. `None` if the primary's
    /// client URLs are unknown, or its status is denied.
    pub proof: watch::Sender<Option<RevisionVerifier>>,
    /// The primary's error message, while it rejects the login of the revision check.
    pub primary_login_error: watch::Sender<Option<Message>>,
    /// The status of the guard of the old primary.
    pub promotion: watch::Sender<PromotionPage>,
    /// The latest records of both clusters, while their roles matter.
    pub sites: watch::Sender<Option<Survey>>,
    pub changed_settings: watch::Sender<Option<Message>>,
    pub archive_setup: Option<ArchiveSetup>,
    pub archive: watch::Sender<ArchiveStatus>,
    write_rate: Mutex<WriteRate>,
}

/// Copies a channel's value and releases its guard. The guard of `borrow` lasts until the end of
/// the caller's statement, where a second read would deadlock with a waiting writer.
pub(super) fn latest<T: Clone>(channel: &watch::Sender<T>) -> T {
    channel.borrow().clone()
}

impl Board {
    #[must_use]
    pub fn new(stream: &str, scope: String, tls_configs: Vec<Tls>) -> Self {
        Self {
            stream: stream.to_owned(),
            scope,
            url: String::new(),
            connections: Connections::default(),
            tls_configs,
            peer_port: None,
            events: Events::default(),
            check_every: None,
            started: Instant::now(),
            phase: watch::channel(Phase::starting()).1,
            takeover_blocker: watch::Sender::new(None),
            checks: watch::Sender::default(),
            joined: watch::Sender::new(None),
            standby: watch::Sender::new(None),
            standby_space: watch::Sender::default(),
            source_name: DEFAULT_SOURCE,
            source: watch::Sender::default(),
            learner: watch::Sender::default(),
            replica: etcd_syncer_replica::ReplicaStatus::default(),
            proof: watch::Sender::new(None),
            primary_login_error: watch::Sender::default(),
            promotion: watch::Sender::default(),
            sites: watch::Sender::default(),
            changed_settings: watch::Sender::default(),
            archive_setup: None,
            archive: watch::Sender::default(),
            write_rate: Mutex::default(),
        }
    }

    /// Fixes the phase, for a test that has no source to publish it.
    pub fn set_phase(&mut self, phase: Phase) {
        self.phase = watch::channel(phase).1;
    }

    /// Samples the primary's progress and its connections. Must be called once a second.
    pub fn sample(&self, now: Instant) {
        let joined = self.joined.borrow().clone();
        let is_streaming = *self.phase.borrow() == Phase::Streaming;
        let is_blocked = joined
            .as_ref()
            .filter(|_| is_streaming)
            .is_some_and(|joined| {
                let members = members(&joined.transport, joined.member, None);
                members.iter().any(MemberPage::is_blocked)
            });
        self.checks.send_modify(|checks| {
            checks.port_blocked_since =
                is_blocked.then(|| checks.port_blocked_since.unwrap_or(now));
        });
        let bytes = joined.map_or(0, |joined| {
            let stats = joined.transport.stats();
            stats.bytes_received(Channel::MsgApp) + stats.bytes_received(Channel::Post)
        });
        let sample = Sample {
            at: now,
            committed: self.committed(),
            received: self.learner.borrow().received.0,
            received_bytes: bytes,
        };
        self.write_rate().note(sample);
    }

    /// The time of the last contact with the primary, for any source.
    #[must_use]
    pub fn last_heard(&self) -> Option<Instant> {
        let learner = self.learner.borrow().last_heard;
        learner.or(self.source.borrow().last_heard)
    }

    /// The one definition of "busy": shutdown, a promotion and a handover of the lock all wait for
    /// this data.
    #[must_use]
    pub fn unwritten(&self) -> Option<Unwritten> {
        let phase = self.phase.borrow().clone();
        if phase == Phase::Installing(None) {
            return Some(Unwritten::Snapshot);
        }
        let has_entries = phase == Phase::Streaming && *self.replica.is_busy.borrow();
        has_entries.then_some(Unwritten::Entries)
    }

    /// True if the standby is current up to the last commit index that a leader has sent.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        let committed = self.learner.borrow().leader_commit;
        let is_idle = *self.phase.borrow() == Phase::Streaming && !*self.replica.is_busy.borrow();
        is_idle && committed.0 > 0 && self.covered() >= committed && !self.has_deferred_changes()
    }

    /// True if the ledger lacks leases or users that the instance has received.
    #[must_use]
    pub fn has_deferred_changes(&self) -> bool {
        *self.phase.borrow() == Phase::Streaming
            && self.replica.follow.borrow().has_deferred_changes
    }

    /// The index up to which the standby is current. Entries that only wait for the next revision
    /// count, because no client would miss them.
    pub(super) fn covered(&self) -> RaftIndex {
        let durable = self.replica.follow.borrow().durable;
        durable.max(*self.replica.covered.borrow())
    }

    pub(super) fn write_rate(&self) -> MutexGuard<'_, WriteRate> {
        // A panic under this lock cannot leave the data inconsistent.
        self.write_rate
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The primary's commit index: the highest that the leader has sent or a member has reported at
    /// its client URL.
    #[must_use]
    pub fn committed(&self) -> u64 {
        let reported = self
            .proof
            .borrow()
            .as_ref()
            .and_then(|proof| proof.committed);
        let from_leader = self.learner.borrow().leader_commit;
        from_leader.max(reported.unwrap_or_default()).0
    }

    /// Clears the status of a stream that has ended.
    pub fn clear(&self) {
        self.joined.send_replace(None);
        self.standby.send_replace(None);
        self.standby_space.send_replace(None);
        self.source.send_replace(SourceView::default());
        self.learner.send_replace(LearnerStatus::default());
        self.proof
            .send_modify(|proof| *proof = proof.take().map(|_| RevisionVerifier::default()));
        self.replica.clear();
    }
}
