//! Detects that the primary no longer has the history that the standby was replicated from. Used by
//! `ReceiveBuffer` for each message, and by the raft source at start-up. The time is an argument.
//! Pure.
//!
//! A primary that was restored from a backup, or rebuilt from one member, often keeps its cluster
//! id, while its log restarts or continues from an earlier entry. Entries of that log must not be
//! applied to the standby. The signs are:
//!
//! - the primary never had the member id in the checkpoint;
//! - it has a different term at an applied index, or a different entry (see `LogMatch`);
//! - its leader's log keeps ending before the applied index (briefly is normal, because older
//!   messages may still be in flight);
//! - a leader of an old term keeps sending for longer than a deposed leader can. A single voter is
//!   never deposed. If a newer leader is sending too, a copy of the primary is running.
//!
//! Member ids are never reused, and a cluster remembers removed ids permanently. So a cluster that
//! knows the learner's former id has the history that included it, and resuming is safe.
//!
//! # Source
//! etcd 3.7.1 `etcdutl/snapshot/v3_snapshot.go` saveDB,
//! `server/etcdserver/api/membership/cluster.go` IsIDRemoved; raft v3.7.0 `raft.go` CheckQuorum.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_net::peer::removed_member::MemberHistory;
use tokio::time::Instant;

/// Evidence that the primary has a different history. Converts into the identifier of its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum NewHistory {
    #[error("an earlier run detected this at index {index}")]
    #[strum(serialize = "history-detected-earlier")]
    FoundBefore { index: RaftIndex },
    #[error(
        "the primary never had member {former}, the id under which this stream replicated up to \
         index {index}"
    )]
    #[strum(serialize = "history-unknown-member")]
    UnknownMemberId { former: MemberId, index: RaftIndex },
    #[error(
        "leader {leader} has term {theirs} at index {index}, but this stream applied term {ours}"
    )]
    #[strum(serialize = "history-other-term")]
    OtherTerm { leader: MemberId, index: RaftIndex, theirs: Term, ours: Term },
    #[error(
        "leader {leader} has a different entry of term {term} at index {index} than this stream \
         applied: old data files were restored, as happens after a failed upgrade"
    )]
    #[strum(serialize = "history-other-entry")]
    OtherEntry { leader: MemberId, index: RaftIndex, term: Term },
    #[error(
        "the log of leader {leader} ends at index {last}, but this stream applied index {applied}"
    )]
    #[strum(serialize = "history-shorter-log")]
    ShorterLog { leader: MemberId, last: RaftIndex, applied: RaftIndex },
    #[error(
        "leader {leader} has term {theirs}, but this stream already followed a leader of term \
         {ours}"
    )]
    #[strum(serialize = "history-other-term")]
    LowerTerm { leader: MemberId, theirs: Term, ours: Term },
}

/// Checks the history by member id. `former` is the learner's id in the checkpoint at `index`, and
/// `known` is the primary's record of that id.
pub fn check_member_history(
    us: MemberId,
    former: MemberId,
    index: RaftIndex,
    known: MemberHistory,
) -> Option<NewHistory> {
    let is_same_history = us == former || known != MemberHistory::Never;
    (!is_same_history).then_some(NewHistory::UnknownMemberId { former, index })
}

/// How long a leader's older messages may stay in flight.
const LATE_MAX: Duration = Duration::from_secs(2);

/// A deposed leader steps down within two election timeouts, each at most 50 s in etcd.
const REPLACED_MAX: Duration = Duration::from_secs(100);

/// Tracks signs of a different history that are conclusive only if they persist.
#[derive(Debug, Default)]
pub(super) struct RestoreDetector {
    /// The times of the first and the latest message from a leader of an old term.
    lower_term: Option<MessageTimes>,
    is_lower_last: bool,
    /// Since when the leader's log has appeared to end before the applied index.
    shorter_log: Option<Instant>,
}

#[derive(Debug)]
struct MessageTimes {
    first: Instant,
    latest: Instant,
}

impl RestoreDetector {
    /// Whether the most recent leader may have a different history.
    pub(super) fn is_suspicious(&self) -> bool {
        self.is_lower_last || self.shorter_log.is_some()
    }

    /// Whether the leader's log appears to end before the applied index. Its appends should then be
    /// ignored: a leader repeats an unacknowledged append, which keeps showing where its log ends.
    pub(super) fn is_shorter(&self) -> bool {
        self.shorter_log.is_some()
    }

    /// Checks an append or a heartbeat. `ours` is the highest leader term so far. Fails once a
    /// different history is certain.
    pub(super) fn note(
        &mut self,
        now: Instant,
        applied: RaftIndex,
        ours: Term,
        has_one_voter: bool,
        message: &Message,
    ) -> Result<(), NewHistory> {
        let leader = MemberId(message.from);
        let theirs = Term(message.term);
        self.is_lower_last = theirs < ours;
        if theirs < ours {
            let times = self.lower_term.get_or_insert(MessageTimes { first: now, latest: now });
            times.latest = now;
            let limit = if has_one_voter { LATE_MAX } else { REPLACED_MAX };
            if now.saturating_duration_since(times.first) >= limit {
                return Err(NewHistory::LowerTerm { leader, theirs, ours });
            }
            return Ok(());
        }
        self.lower_term.take_if(|times| now - times.latest >= LATE_MAX);
        let last = RaftIndex(message.last_index().max(message.commit));
        if last >= applied {
            self.shorter_log = None;
        } else if message.r#type == MessageKind::App.number()
            && has_lasted(now, &mut self.shorter_log, LATE_MAX)
        {
            return Err(NewHistory::ShorterLog { leader, last, applied });
        }
        Ok(())
    }
}

fn has_lasted(now: Instant, first_seen: &mut Option<Instant>, limit: Duration) -> bool {
    let since = *first_seen.get_or_insert(now);
    now.saturating_duration_since(since) >= limit
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: MemberId = MemberId(1);

    fn message(kind: MessageKind, term: u64, (index, commit): (u64, u64)) -> Message {
        Message { r#type: kind.number(), from: LEADER.0, term, index, commit, ..Message::default() }
    }

    #[test]
    fn unknown_former_member_id_means_a_new_history() {
        let former = MemberId(7);
        let us = MemberId(8);
        let index = RaftIndex(5);
        let other = NewHistory::UnknownMemberId { former, index };
        for (us, known, expected) in [
            (former, MemberHistory::Never, None),
            (us, MemberHistory::Present, None),
            (us, MemberHistory::Removed, None),
            (us, MemberHistory::Never, Some(other)),
        ] {
            assert_eq!(check_member_history(us, former, index, known), expected);
        }
    }

    /// Entries up to index 100 of term 5 are applied. Each row's messages arrive twice a second.
    #[test]
    fn only_persistent_signs_mean_a_new_history() {
        use MessageKind::{App, Heartbeat};
        let applied = RaftIndex(100);
        let ours = Term(5);
        let shorter = NewHistory::ShorterLog { leader: LEADER, last: RaftIndex(60), applied };
        let lower = NewHistory::LowerTerm { leader: LEADER, theirs: Term(4), ours };
        let start = Instant::now();
        for (heard, ends) in [
            (vec![message(App, 5, (100, 90))], None),
            (vec![message(App, 6, (40, 100))], None),
            // A heartbeat's commit index is capped at the leader's match index for the learner.
            (vec![message(Heartbeat, 6, (0, 0))], None),
            (vec![message(App, 6, (50, 60))], Some((2, shorter))),
            (vec![message(App, 6, (50, 60)), message(App, 6, (100, 60))], None),
            (vec![message(App, 6, (50, 60)), message(Heartbeat, 6, (0, 100))], None),
            (vec![message(Heartbeat, 4, (0, 0))], Some((100, lower))),
            (
                vec![message(Heartbeat, 4, (0, 0)), message(Heartbeat, 5, (0, 0))],
                Some((100, lower)),
            ),
        ] {
            let mut detector = RestoreDetector::default();
            let end = (0..400).find_map(|half| {
                let now = start + Duration::from_millis(500) * half;
                let mut heard = heard.iter();
                let end =
                    heard.find_map(|heard| detector.note(now, applied, ours, false, heard).err());
                end.map(|end| (half / 2, end))
            });
            assert_eq!(end, ends, "{heard:?}");
        }
    }

    #[test]
    fn lower_term_is_conclusive_sooner_with_a_single_voter() {
        let start = Instant::now();
        let applied = RaftIndex(100);
        let ours = Term(5);
        let beat = message(MessageKind::Heartbeat, 4, (0, 0));
        for (has_one_voter, ends) in [(false, false), (true, true)] {
            let mut detector = RestoreDetector::default();
            assert_eq!(detector.note(start, applied, ours, has_one_voter, &beat), Ok(()));
            let end = detector.note(start + LATE_MAX, applied, ours, has_one_voter, &beat);
            assert_eq!(end.is_err(), ends);
        }
    }
}
