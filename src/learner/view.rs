//! The learner's figures for the status page.

use std::time::Instant;

use super::receive::DiscardCounts;
use crate::etcd::ids::{MemberId, RaftIndex, Term};

#[derive(Clone, Debug, Default)]
pub struct LearnerView {
    pub received: RaftIndex,
    /// Last index that is committed and held here.
    pub committed: RaftIndex,
    /// Highest commit index that a leader named.
    pub leader_commit: RaftIndex,
    pub durable: RaftIndex,
    /// Highest index acknowledged to a leader.
    pub acknowledged: RaftIndex,
    /// None if no leader was heard in this term.
    pub leader: Option<MemberId>,
    pub term: Term,
    /// Since when the log is followed, without an installation between.
    pub following_since: Option<Instant>,
    pub last_heard: Option<Instant>,
    /// Since when the standby lacks an entry that is known to be committed.
    pub behind_since: Option<Instant>,
    /// Bytes received and not yet durable.
    pub held_bytes: usize,
    pub counts: DiscardCounts,
    /// A leader waits until the standby has everything.
    pub is_waited_for: bool,
    /// We have been made a voter of the primary.
    pub is_voter: bool,
}
