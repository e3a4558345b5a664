//! The checkpoint's record of the learner that wrote it. Pure.

use etcd_syncer_base::etcd::ids::MemberId;

/// Stored in place of the member id for [`RecordedLearner::Diverged`].
const DIVERGED_MEMBER_ID: MemberId = MemberId(u64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordedLearner {
    /// The source needs no learner, or none has replicated to this standby yet.
    None,
    /// The learner's member id in the primary.
    Member(MemberId),
    /// The primary's history has diverged from the standby's, so no instance resumes automatically,
    /// whatever its member id.
    Diverged,
}

impl RecordedLearner {
    /// The member id in the stored checkpoint.
    pub fn stored_id(self) -> MemberId {
        match self {
            Self::None => MemberId(0),
            Self::Member(id) => id,
            Self::Diverged => DIVERGED_MEMBER_ID,
        }
    }
}

/// The inverse of [`RecordedLearner::stored_id`].
impl From<MemberId> for RecordedLearner {
    fn from(id: MemberId) -> Self {
        match id {
            MemberId(0) => Self::None,
            DIVERGED_MEMBER_ID => Self::Diverged,
            id => Self::Member(id),
        }
    }
}
