//! The learner's state as published for status, metrics and the raft source.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use tokio::time::Instant;

#[derive(Clone, Debug, Default)]
pub struct LearnerStatus {
    pub received: RaftIndex,
    /// The last index that is both received and known to be committed.
    pub committed: RaftIndex,
    /// The highest commit index received from a leader.
    pub leader_commit: RaftIndex,
    pub durable: RaftIndex,
    /// The highest index acknowledged to a leader.
    pub acknowledged: RaftIndex,
    /// `None` until a leader of this term has sent a message.
    pub leader: Option<MemberId>,
    pub term: Term,
    /// When the learner last started following the log: at start-up or after an installation.
    pub following_since: Option<Instant>,
    pub last_heard: Option<Instant>,
    /// Since when the standby has been missing an entry that is known to be committed.
    pub behind_since: Option<Instant>,
    /// Bytes received and not yet durable.
    pub held_bytes: usize,
    pub counts: DiscardCounts,
    /// Whether a response to the leader is deferred until the standby has caught up.
    pub is_waited_for: bool,
    /// Whether the primary counts this member as a voter.
    pub is_voter: bool,
}

/// Counts of messages that were discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiscardCounts {
    /// Messages from an old term.
    pub stale: u64,
    /// Messages with inconsistent indexes or terms.
    pub malformed: u64,
    /// Appends dropped because of the memory limit.
    pub dropped: u64,
}
