//! Our answers once the primary counts us as a voter, although we never vote. Pure.
//!
//! This learner was promoted, or added without `--learner`. The primary's writes, including our
//! removal, may now need our acknowledgement. So everything a leader sends is acknowledged at once,
//! whether we keep it or not.
//!
//! That loses nothing. Commits and elections both need a majority, and any two majorities share a
//! member. Since we never vote, the shared member is not us: it has the committed entry, and votes
//! for no candidate that lacks it. This also holds for two memberships that differ by one member,
//! so while we are being promoted or removed. A test below enumerates these majorities.
//!
//! A member that did this must never be a learner again: the leader believes that it has entries
//! which it may have dropped, and from 3.6 on never sends them again. It is removed, and added
//! again under a new id.
//!
//! # Source
//! raft v3.7.0 `raft.go` stepLeader; `quorum/majority.go`.

use super::kind::MessageKind;
use crate::etcd::ids::MemberId;
use crate::etcd::member::Member;
use crate::etcd::pb::raftpb::Message;

/// True if this list has the member, and not as a learner. Releases before 3.5.31 and 3.6.12 make a
/// voter of a learner whose URLs are changed: in their lists at once, in raft at a later start.
pub(super) fn is_voter(us: MemberId, members: &[Member]) -> bool {
    let mut members = members.iter();
    members.any(|member| member.id == us && !member.is_learner)
}

/// The answer to a message of a leader that acknowledges all of it.
pub(super) fn acknowledge(us: MemberId, kind: MessageKind, message: &Message) -> Option<Message> {
    match (kind, message.snapshot_metadata()) {
        (MessageKind::Heartbeat, _) => Some(Message {
            context: message.context.clone(),
            ..MessageKind::HeartbeatResp.answer(us, message)
        }),
        (MessageKind::App, _) => Some(Message {
            index: message.last_index(),
            ..MessageKind::AppResp.answer(us, message)
        }),
        (MessageKind::Snap, Some(snapshot)) => Some(Message {
            index: snapshot.index,
            ..MessageKind::AppResp.answer(us, message)
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::pb::raftpb::{Entry, Snapshot, SnapshotMetadata};

    /// Our bit in a set of members.
    const US: u32 = 1;

    /// The smallest majorities of these voters.
    fn majorities(voters: u32) -> impl Iterator<Item = u32> {
        let least = voters.count_ones() / 2 + 1;
        (0..=voters).filter(move |set| set & !voters == 0 && set.count_ones() == least)
    }

    #[test]
    fn what_is_committed_with_our_help_is_known_to_whoever_elects_a_leader() {
        let mut counted = 0;
        // Other members and us, and every membership that is one change away.
        for others in 1..=9_u32 {
            let all = (1_u32 << (others + 1)) - 1;
            let neighbours = (0..=others + 1).map(|member| all ^ (1 << member));
            for now in std::iter::once(all).chain(neighbours) {
                for committed in majorities(all).filter(|set| set & US != 0) {
                    for elects in majorities(now).filter(|set| set & US == 0) {
                        assert_ne!(committed & elects & !US, 0, "{all:b} {now:b}");
                        counted += 1;
                    }
                }
                // The other way round: committed before or after the change, elected by these.
                for committed in majorities(now).filter(|set| set & US != 0) {
                    for elects in majorities(all).filter(|set| set & US == 0) {
                        assert_ne!(committed & elects & !US, 0, "{all:b} {now:b}");
                    }
                }
            }
        }
        assert!(counted > 100_000, "{counted}");
    }

    #[test]
    fn everything_that_a_leader_sends_is_acknowledged() {
        let us = MemberId(9);
        let message = |entries: &[u64]| Message {
            from: 1,
            to: 9,
            term: 4,
            index: 7,
            commit: 30,
            context: bytes::Bytes::from_static(b"12345678"),
            entries: entries
                .iter()
                .map(|index| Entry {
                    index: *index,
                    ..Entry::default()
                })
                .collect(),
            snapshot: Some(Snapshot {
                metadata: Some(SnapshotMetadata {
                    index: 20,
                    ..SnapshotMetadata::default()
                }),
                ..Snapshot::default()
            }),
            ..Message::default()
        };
        for (kind, entries, answers, index) in [
            (MessageKind::App, [].as_slice(), MessageKind::AppResp, 7),
            (MessageKind::App, &[8, 9], MessageKind::AppResp, 9),
            (MessageKind::Snap, &[], MessageKind::AppResp, 20),
            (MessageKind::Heartbeat, &[], MessageKind::HeartbeatResp, 0),
        ] {
            let answer = acknowledge(us, kind, &message(entries)).unwrap();
            assert_eq!((answer.r#type, answer.index), (answers.number(), index));
            assert_eq!((answer.to, answer.from, answer.term), (1, 9, 4));
            assert_eq!(answer.context.is_empty(), kind != MessageKind::Heartbeat);
        }
        for kind in [MessageKind::Vote, MessageKind::PreVote, MessageKind::Prop] {
            assert_eq!(acknowledge(us, kind, &message(&[])), None);
        }
    }
}
