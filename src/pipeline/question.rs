//! How a switch-over asks whether the stream is alive and has everything. Pure.
//!
//! An aligned standby gets no checkpoint for entries without a revision, and one for the question
//! alone would cost it a revision. So the question is an entry of the primary's log, a look at the
//! alarms of a member that does not exist, and the answer is a lease in the standby: it has no
//! keys, ends by itself, and leaves the revision as it is.

use crate::etcd::ids::{LeaseId, MemberId};
use crate::pipeline::entry::Op;

/// The upper half of such a member's id.
const MARK: u64 = 0x4153_4b45;

/// The alarm action that a query has in the log.
const GET: i32 = 0;

/// A member id for a new question.
#[must_use]
pub fn member(random: u32) -> MemberId {
    MemberId(MARK << 32 | u64::from(random))
}

/// The question that an entry is, if it is one.
pub(super) fn of(op: &Op) -> Option<MemberId> {
    let Op::Alarm(request) = op else {
        return None;
    };
    let is_question = request.action == GET && request.member_id >> 32 == MARK;
    is_question.then_some(MemberId(request.member_id))
}

/// The lease that answers a question.
#[must_use]
pub fn answer(question: MemberId) -> LeaseId {
    LeaseId(question.0.cast_signed())
}
