//! The probe with which a switchover checks that the stream is running and has caught up. Pure.
//!
//! An aligned standby gets no checkpoint for entries without a revision, and writing one just for a
//! probe would add a revision. The probe is therefore an `Alarm` GET for a nonexistent member,
//! which etcd sends through its raft log. The reply is a lease in the standby, which has no keys,
//! expires by itself and does not change the revision.

use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};

use crate::pipeline::entry::Op;

/// The upper 32 bits of a probe's member id.
const PROBE_ID_PREFIX: u64 = 0x4153_4b45;

/// `AlarmRequest.action` of a query.
const GET: i32 = 0;

/// The member id for a new probe.
pub fn member(random: u32) -> MemberId {
    MemberId(PROBE_ID_PREFIX << 32 | u64::from(random))
}

/// The probe's member id, if `op` is a probe.
pub(super) fn probe_in(op: &Op) -> Option<MemberId> {
    let Op::Alarm(request) = op else {
        return None;
    };
    let is_question = request.action == GET && request.member_id >> 32 == PROBE_ID_PREFIX;
    is_question.then_some(MemberId(request.member_id))
}

/// The id of the lease that acknowledges a probe.
pub fn ack_lease(question: MemberId) -> LeaseId {
    LeaseId(question.0.cast_signed())
}
