//! The responses that the transport sends by itself when the primary counts this member as a voter.
//! etcd-syncer never votes, even then. Pure.
//!
//! This happens if the learner was promoted, or was added without `--learner`. The primary's
//! writes, including the removal of this member, may then need its acknowledgement. So every
//! message from a leader is acknowledged immediately, whether or not its entries are kept.
//!
//! No committed write is lost this way. Commits and elections both need a majority, and any two
//! majorities share a member. This member never votes, so the shared member is a real one: it has
//! the committed entry, and does not vote for a candidate without it. The same holds for two
//! configurations that differ by one member, and so during the promotion and the removal. A test
//! below enumerates these majorities.
//!
//! A member that has done this must never act as a learner again: the leader's match index covers
//! entries that may have been dropped, and from 3.6 on the leader never resends them. The member
//! must be removed, and added again under a new id.
//!
//! # Source
//! raft v3.7.0 `raft.go` stepLeader; `quorum/majority.go`.

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::pb::raftpb::Message;

use super::message_kind::MessageKind;

/// Whether the list contains `us` as a voter. In etcd before 3.5.31 and 3.6.12, `member update`
/// turns a learner into a voter: immediately in the member list, and in raft after a later restart
/// (`membership/cluster.go` UpdateRaftAttributes).
pub(super) fn is_voter(us: MemberId, members: &[Member]) -> bool {
    members.iter().any(|member| member.id == us && !member.is_learner)
}

/// Builds the response that acknowledges a leader's message in full.
pub(super) fn acknowledge(us: MemberId, kind: MessageKind, message: &Message) -> Option<Message> {
    match (kind, message.snapshot_metadata()) {
        (MessageKind::Heartbeat, _) => Some(Message {
            context: message.context.clone(),
            ..MessageKind::HeartbeatResp.response_to(us, message)
        }),
        (MessageKind::App, _) => Some(Message {
            index: message.last_index(),
            ..MessageKind::AppResp.response_to(us, message)
        }),
        (MessageKind::Snap, Some(snapshot)) => {
            Some(Message { index: snapshot.index, ..MessageKind::AppResp.response_to(us, message) })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::pb::raftpb::{Entry, Snapshot, SnapshotMetadata};

    use super::*;

    /// This member's bit in a set of members.
    const US: u32 = 1;

    /// The minimal majorities of these voters.
    fn majorities(voters: u32) -> impl Iterator<Item = u32> {
        let least = voters.count_ones() / 2 + 1;
        (0..=voters).filter(move |set| set & !voters == 0 && set.count_ones() == least)
    }

    #[test]
    fn commit_and_election_quorums_share_a_real_member() {
        let mut counted = 0;
        // Each cluster size, and every configuration that is one change away from it.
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
                // The reverse: committed in the changed configuration, elected in the original one.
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
    fn every_leader_message_is_acknowledged_in_full() {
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
                .map(|index| Entry { index: *index, ..Entry::default() })
                .collect(),
            snapshot: Some(Snapshot {
                metadata: Some(SnapshotMetadata { index: 20, ..SnapshotMetadata::default() }),
                ..Snapshot::default()
            }),
            ..Message::default()
        };
        for (kind, entries, response_kind, index) in [
            (MessageKind::App, [].as_slice(), MessageKind::AppResp, 7),
            (MessageKind::App, &[8, 9], MessageKind::AppResp, 9),
            (MessageKind::Snap, &[], MessageKind::AppResp, 20),
            (MessageKind::Heartbeat, &[], MessageKind::HeartbeatResp, 0),
        ] {
            let response = acknowledge(us, kind, &message(entries)).unwrap();
            assert_eq!((response.r#type, response.index), (response_kind.number(), index));
            assert_eq!((response.to, response.from, response.term), (1, 9, 4));
            assert_eq!(response.context.is_empty(), kind != MessageKind::Heartbeat);
        }
        for kind in [MessageKind::Vote, MessageKind::PreVote, MessageKind::Prop] {
            assert_eq!(acknowledge(us, kind, &message(&[])), None);
        }
    }
}
