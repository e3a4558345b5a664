//! Withholds `RaftNode`'s acknowledgements until their entries are durable in the standby (rule
//! H16). Pure.
//!
//! raft-rs acknowledges an append as soon as it has the entries, but here they are only in memory.
//! From etcd 3.6 on, a leader never resends entries that a member has acknowledged, so losing them
//! is unrecoverable. The gate therefore lowers each acknowledgement to the durable index, and
//! yields the withheld acknowledgement when that index advances. A leader accepts such partial
//! acknowledgements, whereas a rejection would make it resend entries.
//!
//! If this member becomes a voter, the primary's writes wait for it, so the gate is opened. It is
//! never closed again: such a member must be removed.
//!
//! # Source
//! raft v3.6.0 `tracker/progress.go` MaybeDecrTo.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};

/// An acknowledgement that is safe to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ack {
    pub(super) to: MemberId,
    pub(super) term: Term,
    /// Never above the durable index, unless the gate is open.
    pub(super) index: RaftIndex,
}

/// Tracks one leader at a time; a new term or leader resets the match index.
#[derive(Debug)]
pub(super) struct AckGate {
    is_open: bool,
    durable: RaftIndex,
    acknowledged: RaftIndex,
    matched: Option<Matched>,
}

#[derive(Debug)]
struct Matched {
    leader: MemberId,
    term: Term,
    /// The highest index at which the local log is known to match this leader's.
    index: RaftIndex,
    /// The highest index acknowledged to this leader.
    acked: RaftIndex,
}

impl AckGate {
    pub(super) fn new(durable: RaftIndex) -> Self {
        Self { is_open: false, durable, acknowledged: RaftIndex(0), matched: None }
    }

    pub(super) fn durable(&self) -> RaftIndex {
        self.durable
    }

    /// The highest index that this instance has acknowledged to any leader.
    pub(super) fn acknowledged(&self) -> RaftIndex {
        self.acknowledged
    }

    /// Stops withholding acknowledgements, and returns the one that is now due.
    pub(super) fn open(&mut self) -> Option<Ack> {
        self.is_open = true;
        self.due()
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    fn limit(&self) -> RaftIndex {
        if self.is_open { RaftIndex(u64::MAX) } else { self.durable }
    }

    /// Lowers raft's acknowledgement of `index` to one that may be sent now.
    pub(super) fn clamp(&mut self, leader: MemberId, term: Term, index: RaftIndex) -> Ack {
        let limit = self.limit();
        let matched = match &mut self.matched {
            Some(known) if known.leader == leader && known.term == term => known,
            slot => slot.insert(Matched { leader, term, index, acked: RaftIndex(0) }),
        };
        matched.index = matched.index.max(index);
        let ack = Ack { to: leader, term, index: index.min(limit) };
        matched.acked = matched.acked.max(ack.index);
        self.note(ack)
    }

    /// Advances the durable index, and returns the acknowledgement that is now due.
    ///
    /// # Panics
    /// If `index` is below the durable index.
    pub(super) fn advance_durable(&mut self, index: RaftIndex) -> Option<Ack> {
        assert!(index >= self.durable, "the durable index fell from {} to {index}", self.durable);
        self.durable = index;
        self.due()
    }

    /// Returns an acknowledgement if more can be acknowledged than last time.
    fn due(&mut self) -> Option<Ack> {
        let limit = self.limit();
        let matched = self.matched.as_mut()?;
        let allowed = matched.index.min(limit);
        if allowed <= matched.acked {
            return None;
        }
        matched.acked = allowed;
        let ack = Ack { to: matched.leader, term: matched.term, index: allowed };
        Some(self.note(ack))
    }

    fn note(&mut self, ack: Ack) -> Ack {
        assert!(ack.index <= self.limit(), "an acknowledgement runs ahead of the durable index");
        self.acknowledged = self.acknowledged.max(ack.index);
        ack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);

    fn ack(to: MemberId, term: u64, index: u64) -> Ack {
        Ack { to, term: Term(term), index: RaftIndex(index) }
    }

    #[test]
    fn nothing_above_the_durable_index_is_acknowledged() {
        let mut gate = AckGate::new(RaftIndex(5));
        assert_eq!(gate.clamp(A, Term(2), RaftIndex(9)), ack(A, 2, 5));
        assert_eq!(gate.advance_durable(RaftIndex(7)), Some(ack(A, 2, 7)));
        assert_eq!(
            gate.advance_durable(RaftIndex(12)),
            Some(ack(A, 2, 9)),
            "only what the leader has"
        );
        assert_eq!(gate.advance_durable(RaftIndex(13)), None, "said before");
        assert_eq!(gate.acknowledged(), RaftIndex(9));
    }

    #[test]
    fn new_leader_resets_the_matched_index() {
        let mut gate = AckGate::new(RaftIndex(5));
        gate.clamp(A, Term(2), RaftIndex(9));
        assert_eq!(gate.clamp(B, Term(3), RaftIndex(6)), ack(B, 3, 5));
        assert_eq!(gate.advance_durable(RaftIndex(9)), Some(ack(B, 3, 6)));
    }

    #[test]
    fn open_gate_acknowledges_immediately() {
        let mut gate = AckGate::new(RaftIndex(5));
        assert_eq!(gate.open(), None, "no leader was heard");
        let mut gate = AckGate::new(RaftIndex(5));
        gate.clamp(A, Term(2), RaftIndex(9));
        assert_eq!(gate.open(), Some(ack(A, 2, 9)));
        assert_eq!(gate.clamp(A, Term(2), RaftIndex(12)), ack(A, 2, 12));
        assert_eq!(gate.advance_durable(RaftIndex(10)), None, "said before");
    }

    #[test]
    fn no_ack_is_due_without_a_leader() {
        let mut gate = AckGate::new(RaftIndex(0));
        assert_eq!(gate.advance_durable(RaftIndex(3)), None);
    }

    #[test]
    #[should_panic(expected = "the durable index fell")]
    fn decreasing_the_durable_index_panics() {
        AckGate::new(RaftIndex(5)).advance_durable(RaftIndex(4));
    }
}
