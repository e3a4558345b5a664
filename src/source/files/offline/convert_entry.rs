//! Converts WAL entries to the form in which the learner delivers committed entries. Pure.

use crate::etcd::ids::{RaftIndex, Term};
use crate::etcd::pb::raftpb;
use crate::pipeline::CommittedEntry;
use crate::pipeline::entry::Committed;
use crate::source::raft::learner::{Membership, MembershipError, conf_change};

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

/// Applies a conf change to `membership`, and attaches the new members to the entry if they
/// changed.
pub fn with_members(
    membership: &mut Membership,
    entry: Committed,
) -> Result<CommittedEntry, MembershipError> {
    let members = if entry.kind == CONF_CHANGE {
        let change = conf_change(entry.index, entry.data.clone())?;
        let effect = membership.apply(entry.index, &change)?;
        effect.for_raft().map(|_| membership.conf_state())
    } else {
        None
    };
    Ok(CommittedEntry { entry, members })
}
