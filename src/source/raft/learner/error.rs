//! Errors in the primary's raft messages that halt replication, with their remedies.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::membership;
use etcd_syncer_base::text::{Command, Message, ToMessage, message};

use super::convert;
use super::restore_check::NewHistory;

/// All of these are permanent; a retry does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LearnerError {
    /// The leader's match index is beyond the local log: acknowledged entries were lost (rule H16).
    /// From etcd 3.6 on, the leader does not resend them.
    #[error("{}", self.to_message())]
    AckedEntriesLost { leader: MemberId, believed: RaftIndex, last: RaftIndex },
    /// `AckedEntriesLost`, where the entries are known to have gone only to the archive.
    #[error("{}", self.to_message())]
    RanWithoutStandby { believed: RaftIndex, last: RaftIndex },
    /// An operator must decide which history the standby keeps.
    #[error("{}", self.to_message())]
    NewHistory(#[from] NewHistory),
    #[error("{}", self.to_message())]
    SnapshotWithoutLearner { leader: MemberId, index: RaftIndex },
    #[error("leader {leader} sent a snapshot at index {index} with an invalid member list: {why}")]
    SnapshotMembers { leader: MemberId, index: RaftIndex, why: &'static str },
    #[error("cannot resume from index {index}, which has an invalid member list: {why}")]
    LogStartMembers { index: RaftIndex, why: &'static str },
    #[error(transparent)]
    Convert(#[from] convert::ConvertError),
    #[error(transparent)]
    Membership(#[from] membership::MembershipError),
    #[error("raft rejected {what}: {why}")]
    Raft { what: String, why: String },
}

impl ToMessage for LearnerError {
    fn to_message(&self) -> Message {
        match self {
            Self::AckedEntriesLost { leader, believed, last } => message![
                "leader {leader} expects this learner to have index {believed}, but its last index \
                 is {last}: the standby was emptied or restored from a backup, or the learner was \
                 used without this standby or for another --stream",
                hint = "remove this member from the primary, add it again with ",
                Command::add_learner(),
                ", and restart etcd-syncer"
            ]
            .with_id("acked-entries-lost"),
            Self::RanWithoutStandby { believed, last } => message![
                "this learner has fed the archive up to index {believed} without a standby, and a \
                 leader never resends those entries, but the standby is at index {last}",
                hint = "run `etcd-syncer attach` with this instance's options to replace the \
                        learner, and restart etcd-syncer"
            ]
            .with_id("acked-entries-lost"),
            Self::NewHistory(evidence) => message![
                "the primary was restored from a backup or rebuilt, or a copy of it is connecting \
                 to this learner: {evidence}; the standby is left unchanged because it may have \
                 the only copy of the lost writes",
                hint = "promote the standby, or run ",
                Command::syncer("resync"),
                " to overwrite the standby with the primary's new history"
            ]
            .with_id(evidence.id()),
            Self::SnapshotWithoutLearner { leader, index } => message![
                "leader {leader} sent a snapshot at index {index} whose member list does not \
                 include this learner",
                hint = "remove the learner from the primary, add it again with ",
                Command::add_learner(),
                ", and restart etcd-syncer"
            ],
            Self::SnapshotMembers { .. }
            | Self::LogStartMembers { .. }
            | Self::Convert(_)
            | Self::Membership(_)
            | Self::Raft { .. } => Message::plain(self),
        }
    }
}
