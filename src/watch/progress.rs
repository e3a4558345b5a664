//! How far a watch is, and how much of it the standby lacks. Pure; times are arguments.

use std::collections::VecDeque;
use std::time::Instant;

use crate::etcd::ids::{RaftIndex, Revision};

/// The outcome of the latest poll.
#[derive(Clone, Debug, Default)]
pub enum Poll {
    #[default]
    Pending,
    /// With a warning if a part could not be had.
    Done(Option<String>),
    Failed(String),
}

#[derive(Debug, Default)]
pub struct Progress {
    /// The primary's latest revision that is known.
    pub head: Revision,
    pub heard: Option<Instant>,
    /// Why no watch is open.
    pub error: Option<String>,
    /// The open watch has caught up to here, and the count of keys was right.
    pub verified: Option<Revision>,
    /// A command waits for the next poll of the users.
    pub is_poll_asked: bool,
    /// A lower bound of the primary's raft index less its revision.
    pub index_lead: Option<i64>,
    pub is_frozen: bool,
    /// The last update that changed users.
    pub users_changed: RaftIndex,
    pub leases: Poll,
    pub users: Poll,
    pub keys: Poll,
    pub held_bytes: usize,
    pub received_bytes: u64,
    pub interruptions: u64,
    pub gaps: u64,
    pub comparisons: u64,
    /// Received revisions that are not in the standby, with their size.
    held: VecDeque<(Revision, Instant, usize)>,
    /// Revisions that linearizable reads named, and that are not in the standby.
    named: VecDeque<(Revision, Instant)>,
}

impl Progress {
    pub(super) fn note_head(&mut self, head: Revision, asked: Instant) {
        if head > self.head {
            self.head = head;
            self.named.push_back((head, asked));
        }
        self.heard = self.heard.max(Some(asked));
    }

    pub(super) fn note_received(&mut self, revision: Revision, bytes: usize, now: Instant) {
        self.head = self.head.max(revision);
        // A read that fails closes the watch within seconds, so events count as a sign of life.
        self.heard = Some(now);
        self.held.push_back((revision, now, bytes));
        self.held_bytes += bytes;
    }

    /// Revisions up to this one are out of memory.
    pub(super) fn release(&mut self, revision: Revision) {
        let count = self
            .held
            .iter()
            .take_while(|held| held.0 <= revision)
            .count();
        self.held_bytes -= self.held.drain(..count).map(|held| held.2).sum::<usize>();
    }

    /// The standby holds this revision. Returns since when it has lacked a later one.
    pub fn note_durable(&mut self, revision: Revision) -> Option<Instant> {
        self.release(revision);
        self.named.retain(|named| named.0 > revision);
        let oldest = [
            self.held.front().map(|held| held.1),
            self.named.front().map(|named| named.1),
        ];
        oldest.into_iter().flatten().min()
    }
}
