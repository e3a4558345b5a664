//! Holds acknowledgements back until their entries are durable in the standby. Pure.
//!
//! raft acknowledges an append as soon as it holds the entries. We hold them in memory only, and a
//! leader of 3.6 or later never recovers from a member that lost entries that it acknowledged. So
//! each acknowledgement passes this gate, which lowers it to the durable index, and whenever that
//! rises the gate yields the acknowledgement that was held back.
//!
//! Once the primary counts us as a voter its writes wait for us, so the gate is opened. It is never
//! closed again: such a member must be removed.

use crate::etcd::ids::{MemberId, RaftIndex, Term};

/// An acknowledgement that may be sent: everything up to `index` is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub to: MemberId,
    pub term: Term,
    /// Never above the durable index, unless the gate is open.
    pub index: RaftIndex,
}

/// Tracks one leader at a time; a new term or leader resets the match index.
#[derive(Debug)]
pub struct AckGate {
    is_open: bool,
    durable: RaftIndex,
    acknowledged: RaftIndex,
    matched: Option<Matched>,
}

#[derive(Debug)]
struct Matched {
    leader: MemberId,
    term: Term,
    /// Highest index at which our log is known to agree with this leader's.
    index: RaftIndex,
    /// Highest index acknowledged to this leader.
    told: RaftIndex,
}

impl AckGate {
    #[must_use]
    pub fn new(durable: RaftIndex) -> Self {
        Self {
            is_open: false,
            durable,
            acknowledged: RaftIndex(0),
            matched: None,
        }
    }

    #[must_use]
    pub fn durable(&self) -> RaftIndex {
        self.durable
    }

    /// The highest index ever acknowledged by this process, to whichever leader.
    #[must_use]
    pub fn acknowledged(&self) -> RaftIndex {
        self.acknowledged
    }

    /// Holds nothing back from now on; returns the acknowledgement that is due.
    pub fn open(&mut self) -> Option<Ack> {
        self.is_open = true;
        self.due()
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    fn limit(&self) -> RaftIndex {
        if self.is_open {
            RaftIndex(u64::MAX)
        } else {
            self.durable
        }
    }

    /// Lowers raft's acknowledgement of `index` to one that may be sent now.
    pub fn hold(&mut self, leader: MemberId, term: Term, index: RaftIndex) -> Ack {
        let limit = self.limit();
        let matched = match &mut self.matched {
            Some(known) if known.leader == leader && known.term == term => known,
            slot => slot.insert(Matched {
                leader,
                term,
                index,
                told: RaftIndex(0),
            }),
        };
        matched.index = matched.index.max(index);
        let ack = Ack {
            to: leader,
            term,
            index: index.min(limit),
        };
        matched.told = matched.told.max(ack.index);
        self.note(ack)
    }

    /// The standby now holds everything up to `index`; returns the acknowledgement that is due.
    ///
    /// # Panics
    /// If the durable index would fall.
    pub fn release(&mut self, index: RaftIndex) -> Option<Ack> {
        assert!(
            index >= self.durable,
            "the durable index fell from {} to {index}",
            self.durable
        );
        self.durable = index;
        self.due()
    }

    /// The acknowledgement that has become possible since the last one.
    fn due(&mut self) -> Option<Ack> {
        let limit = self.limit();
        let matched = self.matched.as_mut()?;
        let free = matched.index.min(limit);
        if free <= matched.told {
            return None;
        }
        matched.told = free;
        let ack = Ack {
            to: matched.leader,
            term: matched.term,
            index: free,
        };
        Some(self.note(ack))
    }

    fn note(&mut self, ack: Ack) -> Ack {
        assert!(
            ack.index <= self.limit(),
            "an acknowledgement runs ahead of the durable index"
        );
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
        Ack {
            to,
            term: Term(term),
            index: RaftIndex(index),
        }
    }

    #[test]
    fn nothing_above_the_durable_index_is_acknowledged() {
        let mut gate = AckGate::new(RaftIndex(5));
        assert_eq!(gate.hold(A, Term(2), RaftIndex(9)), ack(A, 2, 5));
        assert_eq!(gate.release(RaftIndex(7)), Some(ack(A, 2, 7)));
        assert_eq!(
            gate.release(RaftIndex(12)),
            Some(ack(A, 2, 9)),
            "only what the leader has"
        );
        assert_eq!(gate.release(RaftIndex(13)), None, "said before");
        assert_eq!(gate.acknowledged(), RaftIndex(9));
    }

    #[test]
    fn a_new_leader_starts_from_what_it_matched_itself() {
        let mut gate = AckGate::new(RaftIndex(5));
        gate.hold(A, Term(2), RaftIndex(9));
        assert_eq!(gate.hold(B, Term(3), RaftIndex(6)), ack(B, 3, 5));
        assert_eq!(gate.release(RaftIndex(9)), Some(ack(B, 3, 6)));
    }

    #[test]
    fn an_open_gate_holds_nothing_back() {
        let mut gate = AckGate::new(RaftIndex(5));
        assert_eq!(gate.open(), None, "no leader was heard");
        let mut gate = AckGate::new(RaftIndex(5));
        gate.hold(A, Term(2), RaftIndex(9));
        assert_eq!(gate.open(), Some(ack(A, 2, 9)));
        assert_eq!(gate.hold(A, Term(2), RaftIndex(12)), ack(A, 2, 12));
        assert_eq!(gate.release(RaftIndex(10)), None, "said before");
    }

    #[test]
    fn before_any_leader_there_is_nothing_to_say() {
        let mut gate = AckGate::new(RaftIndex(0));
        assert_eq!(gate.release(RaftIndex(3)), None);
    }

    #[test]
    #[should_panic(expected = "the durable index fell")]
    fn the_durable_index_never_falls() {
        AckGate::new(RaftIndex(5)).release(RaftIndex(4));
    }
}
