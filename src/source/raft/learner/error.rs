//! Errors in the primary's raft messages that halt replication, with their remedies.

use super::restore_check::NewHistory;
use super::{convert, membership};
use crate::etcd::ids::{MemberId, RaftIndex};
use crate::text::{Command, Message, ToMessage, message};

/// All of these are permanent; a retry does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LearnerError {
    /// The leader's match index is beyond the local log: acknowledged entries were lost (rule H16).
    /// From etcd 3.6 on, the leader does not resend them.
    #[error("{}", self.to_message())]
    AckedEntriesLost {
        leader: MemberId,
        believed: RaftIndex,
        last: RaftIndex,
    },
    /// An operator must decide which history the standby keeps.
    #[error("{}", self.to_message())]
    NewHistory(#[from] NewHistory),
    #[error("{}", self.to_message())]
    SnapshotWithoutLearner { leader: MemberId, index: RaftIndex },
    #[error("leader {leader} sends a snapshot at index {index} with impossible members: {why}")]
    SnapshotMembers {
        leader: MemberId,
        index: RaftIndex,
        why: &'static str,
    },
    #[error("cannot go on from index {index}, whose members are impossible: {why}")]
    LogStartMembers { index: RaftIndex, why: &'static str },
    #[error(transparent)]
    Convert(#[from] convert::ConvertError),
    #[error(transparent)]
    Membership(#[from] membership::MembershipError),
    #[error("raft refuses {what}: {why}")]
    Raft { what: String, why: String },
}

impl ToMessage for LearnerError {
    fn to_message(&self) -> Message {
        match self {
            Self::AckedEntriesLost {
                leader,
                believed,
                last,
            } => message![
                "leader {leader} believes that this learner holds index {believed}, but it holds \
                 {last}: the standby was emptied or restored from a backup after that was \
                 acknowledged, or the learner served another --stream before; remove this member \
                 from the primary, add it again with ",
                Command::add_learner(),
                ", and start this process again"
            ],
            Self::NewHistory(evidence) => message![
                "the primary was restored from a backup or rebuilt, or a copy of it runs and \
                 reaches this process: {evidence}; the standby stays as it is, as it may hold the \
                 only copy of what was lost; ",
                Command::syncer("resync"),
                " makes it the copy of the new history"
            ],
            Self::SnapshotWithoutLearner { leader, index } => message![
                "leader {leader} sends a snapshot at index {index} of a primary that does not have \
                 this member: remove it from the primary, add it again with ",
                Command::add_learner(),
                ", and start this process again"
            ],
            Self::SnapshotMembers { .. }
            | Self::LogStartMembers { .. }
            | Self::Convert(_)
            | Self::Membership(_)
            | Self::Raft { .. } => Message::plain(self),
        }
    }
}
