//! The state that the tasks of the watch source share and the status reports: the primary's
//! revision, the buffered revisions, poll results and counters. Times are arguments. Pure.

use std::collections::VecDeque;

use tokio::time::Instant;

use crate::etcd::ids::{RaftIndex, Revision};
use crate::text::Message;

/// The outcome of the latest poll.
#[derive(Clone, Debug, Default)]
pub enum Poll {
    #[default]
    Pending,
    /// With a warning if some data was unavailable.
    Done(Option<Message>),
    Failed(Message),
}

#[derive(Debug, Default)]
pub struct Progress {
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
    pub(super) deferred: Option<(Revision, Revision)>,
    /// A lower bound of the primary's raft index minus its revision.
    pub index_lead: Option<i64>,
    pub is_frozen: bool,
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
    /// Revisions that are received but not yet in the standby, with arrival time and size.
    buffered: VecDeque<(Revision, Instant, usize)>,
    /// Revisions that linearizable reads have reported and that are not yet in the standby.
    reported_heads: VecDeque<(Revision, Instant)>,
}

impl Progress {
    pub(super) fn note_head(&mut self, head: Revision, asked: Instant) {
        if head > self.head {
            self.head = head;
            self.reported_heads.push_back((head, asked));
        }
        self.last_contact = self.last_contact.max(Some(asked));
    }

    pub(super) fn note_received(&mut self, revision: Revision, bytes: usize, now: Instant) {
        self.head = self.head.max(revision);
        // A failed read closes the watch within seconds, so an event counts as contact with the
        // primary.
        self.last_contact = Some(now);
        self.buffered.push_back((revision, now, bytes));
        self.held_bytes += bytes;
    }

    /// The last revision at which the primary had the keys that the standby has at `durable`.
    pub(super) fn covered(&self, durable: Revision) -> Revision {
        let deferred = self.deferred.filter(|(from, _)| *from <= durable);
        deferred.map_or(durable, |(_, to)| to.max(durable))
    }

    /// Records that the revisions up to `revision` are no longer buffered.
    pub(super) fn free_up_to(&mut self, revision: Revision) {
        let count = self
            .buffered
            .iter()
            .take_while(|held| held.0 <= revision)
            .count();
        self.held_bytes -= self
            .buffered
            .drain(..count)
            .map(|held| held.2)
            .sum::<usize>();
    }

    /// Records that the standby has reached `revision`. Returns when the oldest unreplicated
    /// revision became known.
    pub fn note_durable(&mut self, revision: Revision) -> Option<Instant> {
        self.free_up_to(revision);
        self.reported_heads.retain(|named| named.0 > revision);
        let oldest = [
            self.buffered.front().map(|held| held.1),
            self.reported_heads.front().map(|named| named.1),
        ];
        oldest.into_iter().flatten().min()
    }
}
