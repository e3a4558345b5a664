//! Errors in the primary's raft messages that halt replication, with their remedies.

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::text::{Command, Message, ToMessage, message};

use super::restore_check::NewHistory;

/// All of these are permanent; a retry does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum LearnerError {
    /// The leader's match index is beyond the local log: acknowledged entries were lost (rule H16).
    /// From etcd 3.6 on, the leader does not resend them.
    AckedEntriesLost { leader: MemberId, believed: RaftIndex, last: RaftIndex },
    /// An operator must decide which history the standby keeps.
    NewHistory(#[from] NewHistory),
    #[error(transparent)]
    Other(#[from] Message),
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
            Self::NewHistory(evidence) => message![
                "the primary was restored from a backup or rebuilt, or a copy of it is connecting \
                 to this learner: {evidence}; the standby is left unchanged because it may have \
                 the only copy of the lost writes",
                hint = "promote the standby, or run ",
                Command::syncer("resync"),
                " to overwrite the standby with the primary's new history"
            ]
            .with_id(evidence.into()),
            Self::Other(why) => why.clone(),
        }
    }
}
