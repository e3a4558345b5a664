//! The raft message types and their wire numbers, used by the transport and the learner. Pure.

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::raftpb::Message;

/// The discriminant is the value of `raftpb.Message.type`.
///
/// # Source
/// raft v3.7.0 `raftpb/raft.proto`, `MessageType`. Types 0 to 18 are the same in all etcd versions
/// since 3.3; types from 19 on are local to a process and never sent.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::FromRepr, strum::EnumIter,
)]
#[repr(u8)]
pub enum MessageKind {
    Hup,
    Beat,
    /// A proposal, forwarded to the leader.
    Prop,
    /// Entries and the commit index, from the leader.
    App,
    AppResp,
    Vote,
    VoteResp,
    /// A snapshot; only sent in the body of `POST /raft/snapshot`.
    Snap,
    Heartbeat,
    HeartbeatResp,
    Unreachable,
    SnapStatus,
    CheckQuorum,
    TransferLeader,
    TimeoutNow,
    ReadIndex,
    ReadIndexResp,
    PreVote,
    PreVoteResp,
    StorageAppend,
    StorageAppendResp,
    StorageApply,
    StorageApplyResp,
    ForgetLeader,
}

impl MessageKind {
    pub fn from_number(number: u32) -> Option<Self> {
        Self::from_repr(number.try_into().ok()?)
    }

    pub fn number(self) -> u32 {
        u32::from(self as u8)
    }

    /// Builds a response of this kind to `message`, with only the addresses and the term set.
    pub fn response_to(self, us: MemberId, message: &Message) -> Message {
        Message {
            r#type: self.number(),
            to: message.from,
            from: us.0,
            term: message.term,
            ..Message::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use strum::IntoEnumIterator as _;

    use super::*;

    #[test]
    fn discriminants_match_the_wire_numbers() {
        for (number, kind) in (0..).zip(MessageKind::iter()) {
            assert_eq!(kind.number(), number);
            assert_eq!(MessageKind::from_number(number), Some(kind));
        }
        assert_eq!(MessageKind::Heartbeat.number(), 8);
        assert_eq!(MessageKind::PreVoteResp.number(), 18);
        assert_eq!(MessageKind::from_number(24), None);
    }
}
