//! Events that the transport passes to the learner.

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::etcd::pb::raftpb::Message;

use super::snapshot::ReceivedSnapshot;

#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly all are messages")]
pub enum Inbound {
    /// A `MsgApp` or `MsgHeartbeat`. Only its type, sender and recipient have been validated.
    Message(Message),
    /// A leader has sent a snapshot and is waiting for the HTTP response.
    Snapshot(ReceivedSnapshot),
    /// A member of the primary reports that the learner was removed. Removal is permanent.
    Removed { by: MemberId },
    /// A different cluster responds at a member's URL.
    ClusterMismatch { at: MemberId, theirs: Option<ClusterId> },
    /// A message has a field unknown to this release of etcd-syncer. No further entry may be
    /// applied.
    Unknown { from: MemberId, what: String },
}
