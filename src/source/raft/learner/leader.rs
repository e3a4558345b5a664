//! Identifies a leader of the primary. Pure.

use etcd_syncer_base::etcd::ids::{MemberId, Term};
use etcd_syncer_base::etcd::pb::raftpb::Message;

/// A member that is elected again counts as a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) id: MemberId,
    pub(super) term: Term,
}

impl Leader {
    pub(super) fn sender_of(message: &Message) -> Self {
        Self { id: MemberId(message.from), term: Term(message.term) }
    }
}
