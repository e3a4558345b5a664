//! Events that the transport passes to the learner.

use super::snapshot::Received;
use crate::etcd::ids::{ClusterId, MemberId};
use crate::etcd::pb::raftpb::Message;

#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly all are messages")]
pub enum Inbound {
    /// An append or a heartbeat, from the member that it names, to us. Its fields are not checked.
    Message(Message),
    /// A leader has sent a snapshot, and waits for the answer.
    Snapshot(Received),
    /// A member of our cluster says that we were removed. Final.
    Removed { by: MemberId },
    /// Another cluster answers at a member's URL.
    ClusterMismatch {
        at: MemberId,
        theirs: Option<ClusterId>,
    },
    /// A message has a field this version does not know: nothing more may be applied.
    Unknown { from: MemberId, what: String },
}
