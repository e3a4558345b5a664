//! An entry of a log file in the form in which the learner delivers it. Pure.

use bytes::Bytes;
use prost::Message as _;

use crate::etcd::ids::{RaftIndex, Term};
use crate::etcd::pb::raftpb;
use crate::learner::{MemberChange, Membership, MembershipError};
use crate::pipeline::CommittedEntry;
use crate::pipeline::entry::Committed;

/// Raft's entry type of a conf change.
pub(super) const CONF_CHANGE: u32 = 1;

#[must_use]
pub fn committed(entry: raftpb::Entry) -> Committed {
    Committed {
        index: RaftIndex(entry.index),
        term: Term(entry.term),
        kind: entry.r#type,
        data: entry.data,
    }
}

/// Adds the members after the entry, if it changes them, and keeps `membership` up to date.
pub fn with_members(
    membership: &mut Membership,
    entry: Committed,
) -> Result<CommittedEntry, MembershipError> {
    let members = if entry.kind == CONF_CHANGE {
        let change = conf_change(entry.index, entry.data.clone())?;
        match membership.apply(entry.index, &change)? {
            MemberChange::Added(_) | MemberChange::Promoted(_) | MemberChange::Removed(_) => {
                Some(membership.conf_state())
            }
            MemberChange::SecondLearner(_)
            | MemberChange::Updated(..)
            | MemberChange::Refused(_) => None,
        }
    } else {
        None
    };
    Ok(CommittedEntry { entry, members })
}

/// The conf change in an entry of that type.
pub(super) fn conf_change(
    index: RaftIndex,
    data: Bytes,
) -> Result<raftpb::ConfChange, MembershipError> {
    raftpb::ConfChange::decode(data).map_err(|_| MembershipError::Bytes { index })
}
