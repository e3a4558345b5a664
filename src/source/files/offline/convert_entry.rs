//! Converts WAL entries to the form in which the learner delivers committed entries. Pure.

use etcd_syncer_base::etcd::membership::CONF_CHANGE;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_model::pipeline::entry::Committed;

use crate::raft::learner::{Membership, conf_change};

/// Applies a conf change to `membership`, and attaches the new members to the entry if they
/// changed.
pub fn with_members(
    membership: &mut Membership,
    entry: Committed,
) -> Result<CommittedEntry, Message> {
    let members = if entry.kind == CONF_CHANGE {
        let change = conf_change(entry.index, entry.data.clone())?;
        let effect = membership.apply(entry.index, &change)?;
        effect.for_raft().map(|_| membership.conf_state())
    } else {
        None
    };
    Ok(CommittedEntry { entry, members })
}
