//! The state that the tasks of the watch source share and the status reports: the primary's
//! revision, the buffered revisions, poll results and counters. Times are arguments. Pure.

use std::collections::VecDeque;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::text::Message;
use tokio::time::Instant;

/// The outcome of the latest poll.
#[derive(Clone, Debug, Default)]
pub enum Poll {
    #[default]
    Pending,
    /// With a warning if some data was unavailable.
    Done(Option<Message>),
    Failed(Message),
}

/// What is known of the primary's auth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum KnownAuth {
    /// The standby has auth too, or gets it before the next key. Also for a watch that writes to no
    /// standby.
    #[default]
    Enabled,
    /// Auth was disabled at some time after this revision.
    DisabledUntil(Revision),
    /// The replica has yet to learn it.
    JustEnabled,
}

impl KnownAuth {
    pub(super) fn is_unknown_at(self, revision: Revision) -> bool {
        matches!(self, Self::DisabledUntil(confirmed) if confirmed < revision)
    }
}

#[derive(Debug, Default)]
pub struct WatchProgress {
    pub(super) auth: KnownAuth,
    /// The last received revision that changes a key in scope.
    pub(super) last_in_scope: Revision,
    /// The primary's latest known revision.
    pub head: Revision,
    pub last_contact: Option<Instant>,
    /// Why no watch is open.
    pub error: Option<Message>,
    /// The open watch has caught up to this revision, and the key count matched.
    pub verified: Option<Revision>,
    /// A command is waiting for the next poll of users and roles.
    pub is_poll_requested: bool,
    /// Until this time, a command may be waiting for the checkpoint to reach the primary.
    pub awaited_until: Option<Instant>,
    /// False while the standby needs a transaction for each revision.
    pub(super) may_defer: bool,
    /// The last revision that was deferred and then released. It must not wait for another one.
    pub(super) released: Revision,
    /// The revisions between which updates are deferred, because no key in scope changed.
    pub(super) deferred: Option<DeferredRevisions>,
    /// A lower bound of the primary's raft index minus its revision.
    pub index_lead: Option<i64>,
    pub frozen_by: Option<MemberId>,
    /// The index of the last update that changed users.
    pub users_changed: RaftIndex,
    pub leases: Poll,
    pub users: Poll,
    pub keys: Poll,
    pub held_bytes: usize,
    pub received_bytes: u64,
    pub interruptions: u64,
    pub gaps: u64,
    pub comparisons: u64,
    /// Revisions that are received but not yet in the standby.
    buffered: VecDeque<BufferedRevision>,
    /// Revisions that linearizable reads have reported and that are not yet in the standby.
    reported_heads: VecDeque<ReportedHead>,
}

/// The scope has the same keys at both revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeferredRevisions {
    /// The last revision that was released.
    pub(super) after: Revision,
    pub(super) last: Revision,
}

#[derive(Debug)]
struct BufferedRevision {
    revision: Revision,
    received_at: Instant,
    bytes: usize,
}

/// The result of a linearizable read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportedHead {
    pub(super) revision: Revision,
    pub(super) queried_at: Instant,
}

impl WatchProgress {
    pub(super) fn note_head(&mut self, head: Revision, queried_at: Instant) {
        if head > self.head {
            self.head = head;
            self.reported_heads.push_back(ReportedHead { revision: head, queried_at });
        }
        self.last_contact = self.last_contact.max(Some(queried_at));
    }

    pub(super) fn note_received(&mut self, revision: Revision, bytes: usize, now: Instant) {
        self.head = self.head.max(revision);
        // A failed read closes the watch within seconds, so an event counts as contact with the
        // primary.
        self.last_contact = Some(now);
        self.buffered.push_back(BufferedRevision { revision, received_at: now, bytes });
        self.held_bytes += bytes;
    }

    /// The last revision at which the primary had the keys that the standby has at `durable`.
    pub(super) fn covered(&self, durable: Revision) -> Revision {
        let deferred = self.deferred.filter(|deferred| deferred.after <= durable);
        deferred.map_or(durable, |deferred| deferred.last.max(durable))
    }

    /// Records that the revisions up to `revision` are no longer buffered.
    pub(super) fn free_up_to(&mut self, revision: Revision) {
        let count =
            self.buffered.iter().take_while(|buffered| buffered.revision <= revision).count();
        self.held_bytes -=
            self.buffered.drain(..count).map(|buffered| buffered.bytes).sum::<usize>();
    }

    /// Records that the standby has reached `revision`. Returns when the oldest unreplicated
    /// revision became known.
    pub fn note_durable(&mut self, revision: Revision) -> Option<Instant> {
        self.free_up_to(revision);
        self.reported_heads.retain(|head| head.revision > revision);
        let oldest = [
            self.buffered.front().map(|buffered| buffered.received_at),
            self.reported_heads.front().map(|head| head.queried_at),
        ];
        oldest.into_iter().flatten().min()
    }
}
