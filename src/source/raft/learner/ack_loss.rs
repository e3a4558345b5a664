//! Detects, for the learner's task, that acknowledgements are not reaching the leader. The time
//! is an argument. Pure.
//!
//! Acknowledgements use their own connection. If only its packets towards the leader are lost, for
//! example after a firewall restart, neither side may notice for minutes, because members can read
//! such a stream without a timeout. But heartbeats arrive on another connection, and their commit
//! index is capped at the leader's match index for the learner. If that stays below the
//! acknowledged index, the acknowledgements are being lost.
//!
//! # Source
//! raft v3.7.0 `raft.go` sendHeartbeat.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, Term};
use etcd_syncer_base::etcd::pb::raftpb::Message;
use tokio::time::Instant;

use super::leader::Leader;

/// A heartbeat normally confirms an acknowledgement well within this time.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks the oldest acknowledgement that the leader has not confirmed.
#[derive(Debug, Default)]
pub(super) struct AckLossDetector(Option<PendingAck>);

#[derive(Debug)]
struct PendingAck {
    leader: Leader,
    index: u64,
    since: Instant,
    is_late: bool,
}

impl AckLossDetector {
    pub(super) fn note_sent(&mut self, now: Instant, response: &Message) {
        let leader = Leader { id: MemberId(response.to), term: Term(response.term) };
        if self.0.as_ref().is_none_or(|pending| pending.leader != leader) {
            self.0 = Some(PendingAck { leader, index: response.index, since: now, is_late: false });
        }
    }

    /// Returns true, and restarts the timer, if the confirmation is overdue.
    pub(super) fn note_heartbeat(&mut self, now: Instant, heartbeat: &Message) -> bool {
        let leader = Leader::sender_of(heartbeat);
        let Some(pending) = self.0.as_mut().filter(|pending| pending.leader == leader) else {
            return false;
        };
        if heartbeat.commit >= pending.index {
            self.0 = None;
            return false;
        }
        let is_overdue = now - pending.since >= CONFIRM_TIMEOUT;
        if is_overdue {
            pending.since = now;
            pending.is_late = true;
        }
        is_overdue
    }

    /// True from an overdue confirmation until the leader confirms the acknowledgement.
    pub(super) fn is_late(&self) -> bool {
        self.0.as_ref().is_some_and(|pending| pending.is_late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_acks_are_detected_from_heartbeats() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let ack = |index| Message { to: 1, term: 3, index, ..Message::default() };
        let beat = |term, commit| Message { from: 1, term, commit, ..Message::default() };
        let mut unheard = AckLossDetector::default();
        assert!(!unheard.note_heartbeat(at(0), &beat(3, 0)), "nothing was said");
        unheard.note_sent(at(0), &ack(7));
        assert!(!unheard.note_heartbeat(at(4), &beat(3, 6)), "it may be under way");
        assert!(!unheard.note_heartbeat(at(5), &beat(3, 7)), "heard");
        unheard.note_sent(at(5), &ack(8));
        unheard.note_sent(at(9), &ack(9));
        assert!(!unheard.note_heartbeat(at(10), &beat(4, 0)), "another term");
        assert!(unheard.note_heartbeat(at(10), &beat(3, 7)));
        assert!(!unheard.note_heartbeat(at(14), &beat(3, 7)), "said a moment ago");
        assert!(unheard.note_heartbeat(at(15), &beat(3, 7)));
        unheard.note_sent(at(16), &Message { term: 4, ..ack(8) });
        assert!(!unheard.note_heartbeat(at(17), &beat(3, 7)), "a new leader");
    }
}
