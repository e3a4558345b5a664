//! How the learner's task responds while it needs a snapshot. The protocol has no way to request
//! one; only the leader decides. Times are arguments. Pure.
//!
//! A leader never goes back below its match index for the learner. From 3.6 on, it responds to a
//! rejection below that index with the same append, in a tight loop. Its heartbeats reveal the
//! match index. So appends are ignored until the match index is 0, as it is after an election and
//! for a re-added member. The learner then reports an empty log, and the leader sends its first
//! entry or, if that is compacted, a snapshot.
//!
//! Each heartbeat response triggers an append of up to 1 MiB, or a snapshot if the leader has
//! compacted its log meanwhile. So a leader with a match index above 0 gets only rare responses.
//!
//! # Source
//! raft v3.6.0 `raft.go` sendHeartbeat, reset; `tracker/progress.go` MaybeDecrTo.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_net::peer::message_kind::MessageKind;
use tokio::time::Instant;

use super::leader::Leader;

/// Interval between heartbeat responses while waiting for the leader to compact its log.
const RESPONSE_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct SnapshotWait {
    leader_match: Option<LeaderMatch>,
    responded_at: Option<Instant>,
}

/// A leader's match index for the learner.
#[derive(Clone, Copy, Debug)]
struct LeaderMatch {
    leader: Leader,
    index: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Reaction {
    Ignore,
    Respond(Box<Message>),
    /// The leader is sending its log from the first entry, so no snapshot will come.
    LogFromStart,
}

impl SnapshotWait {
    /// Processes an append or a heartbeat.
    pub(super) fn handle_message(
        &mut self,
        now: Instant,
        us: MemberId,
        message: &Message,
    ) -> Reaction {
        if message.r#type == MessageKind::Heartbeat.number() {
            if self.leader_match.is_some_and(|known| message.term < known.leader.term.0) {
                return Reaction::Ignore;
            }
            self.leader_match =
                Some(LeaderMatch { leader: Leader::sender_of(message), index: message.commit });
            let is_early = self.responded_at.is_some_and(|at| now - at < RESPONSE_PERIOD);
            if message.commit > 0 && is_early {
                return Reaction::Ignore;
            }
            self.responded_at = Some(now);
            return Reaction::Respond(Box::new(Message {
                context: message.context.clone(),
                ..MessageKind::HeartbeatResp.response_to(us, message)
            }));
        }
        if !self.match_index_is_zero(message) {
            return Reaction::Ignore;
        }
        let first = message.entries.first();
        if message.index == 0 && first.is_some_and(|entry| entry.index == 1) {
            return Reaction::LogFromStart;
        }
        Reaction::Respond(Box::new(Message {
            index: message.index,
            reject: true,
            ..MessageKind::AppResp.response_to(us, message)
        }))
    }

    fn match_index_is_zero(&self, append: &Message) -> bool {
        let leader = Leader::sender_of(append);
        self.leader_match.is_some_and(|known| known.index == 0 && known.leader == leader)
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::pb::raftpb::Entry;

    use super::*;

    const US: MemberId = MemberId(9);

    fn heartbeat(term: u64, commit: u64) -> Message {
        Message {
            r#type: MessageKind::Heartbeat.number(),
            from: 1,
            term,
            commit,
            context: bytes::Bytes::from_static(b"12345678"),
            ..Message::default()
        }
    }

    fn append(term: u64, index: u64) -> Message {
        Message {
            r#type: MessageKind::App.number(),
            from: 1,
            term,
            index,
            entries: vec![Entry { index: index + 1, ..Entry::default() }],
            ..Message::default()
        }
    }

    fn response(reaction: Reaction) -> Message {
        match reaction {
            Reaction::Respond(response) => *response,
            other => panic!("{other:?}"),
        }
    }

    impl SnapshotWait {
        fn take(&mut self, message: &Message) -> Reaction {
            self.handle_message(Instant::now(), US, message)
        }
    }

    #[test]
    fn appends_are_ignored_while_the_match_index_is_above_zero() {
        let mut waiting = SnapshotWait::default();
        let early = waiting.take(&append(2, 5));
        assert_eq!(early, Reaction::Ignore, "not heard yet");
        let beat = response(waiting.take(&heartbeat(2, 5)));
        assert_eq!((beat.r#type, beat.to, beat.term), (9, 1, 2));
        assert_eq!(beat.context, heartbeat(2, 5).context);
        assert_eq!(waiting.take(&append(2, 5)), Reaction::Ignore);
    }

    #[test]
    fn empty_log_is_reported_once_the_match_index_is_zero() {
        let mut waiting = SnapshotWait::default();
        waiting.take(&heartbeat(2, 5));
        waiting.take(&heartbeat(3, 0));
        let old = waiting.take(&heartbeat(2, 5));
        assert_eq!(old, Reaction::Ignore);
        let reject = response(waiting.take(&append(3, 70)));
        assert_eq!((reject.to, reject.from, reject.term), (1, 9, 3));
        assert_eq!((reject.index, reject.reject, reject.reject_hint), (70, true, 0));
        let old = waiting.take(&append(2, 70));
        assert_eq!(old, Reaction::Ignore);
        let first = waiting.take(&append(3, 0));
        assert_eq!(first, Reaction::LogFromStart);
    }

    #[test]
    fn heartbeat_responses_are_rare_until_the_match_index_is_zero() {
        let start = Instant::now();
        let mut waiting = SnapshotWait::default();
        let mut is_answered = |seconds, term, commit| {
            let now = start + Duration::from_secs(seconds);
            waiting.handle_message(now, US, &heartbeat(term, commit)) != Reaction::Ignore
        };
        let responds = [0, 1, 29, 30, 31, 59].map(|seconds| is_answered(seconds, 2, 5));
        assert_eq!(responds, [true, false, false, true, false, false]);
        assert!(is_answered(59, 3, 0) && is_answered(59, 3, 0));
    }
}
