//! Errors on the primary's side that stop a stream.

use super::history::NewHistory;
use super::{convert, membership};
use crate::etcd::ids::{MemberId, RaftIndex};

/// None of these is worth a retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LearnerError {
    /// We once acknowledged more than we hold now.
    #[error(
        "leader {leader} believes that this learner holds index {believed}, but it holds {last}: the \
         standby was emptied or restored from a backup after that was acknowledged, or the learner \
         served another --stream before; remove this member from the primary, add it again with \
         `etcdctl member add --learner`, and start this process again"
    )]
    LeaderBelievesMore {
        leader: MemberId,
        believed: RaftIndex,
        last: RaftIndex,
    },
    /// An operator must decide which history the standby keeps.
    #[error(
        "the primary was restored from a backup or rebuilt, or a copy of it runs and reaches this \
         process: {0}; the standby stays as it is, as it may hold the only copy of what was lost; \
         `etcd-syncer resync` makes it the copy of the new history"
    )]
    NewHistory(#[from] NewHistory),
    #[error(
        "leader {leader} sends a snapshot at index {index} of a primary that does not have this \
         member: remove it from the primary, add it again with `etcdctl member add --learner`, and \
         start this process again"
    )]
    SnapshotWithoutUs { leader: MemberId, index: RaftIndex },
    #[error("leader {leader} sends a snapshot at index {index} with impossible members: {why}")]
    SnapshotMembers {
        leader: MemberId,
        index: RaftIndex,
        why: &'static str,
    },
    #[error("cannot go on from index {index}, whose members are impossible: {why}")]
    CutMembers { index: RaftIndex, why: &'static str },
    #[error(transparent)]
    Convert(#[from] convert::ConvertError),
    #[error(transparent)]
    Membership(#[from] membership::MembershipError),
    #[error("raft refuses {what}: {why}")]
    Raft { what: String, why: String },
}
