//! An entry of a log file in the form in which the learner delivers it. Pure.

use crate::etcd::ids::{RaftIndex, Term};
use crate::etcd::pb::raftpb;
use crate::learner::{Membership, MembershipError, conf_change};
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
        let effect = membership.apply(entry.index, &change)?;
        effect.for_raft().map(|_| membership.conf_state())
    } else {
        None
    };
    Ok(CommittedEntry { entry, members })
}
