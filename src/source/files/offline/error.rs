//! Why data directories or captured logs cannot continue a checkpoint.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Message;

pub(super) const USE_ANOTHER_MEMBER: &str = "use the data directory of another member";

#[derive(Debug, thiserror::Error)]
pub enum ResumeError {
    #[error(
        "nothing to replay: the standby has replicated up to entry {checkpoint}, and the data \
         directories end at {bound}"
    )]
    NothingNew { checkpoint: RaftIndex, bound: RaftIndex },
    /// The logs lack some writes, which only a database has.
    #[error(transparent)]
    NeedsDatabase(Message),
    #[error(transparent)]
    Failed(#[from] Fatal),
}

impl From<ResumeError> for Fatal {
    fn from(error: ResumeError) -> Self {
        match error {
            ResumeError::NothingNew { .. } => fatal![Cause::CannotResume, "{error}"],
            ResumeError::NeedsDatabase(why) => Self::new(Cause::CannotResume, why),
            ResumeError::Failed(fatal) => fatal,
        }
    }
}

pub(in crate::files) fn unfinished_installation() -> Fatal {
    fatal![
        Cause::CannotResume,
        "the standby is inconsistent because a snapshot installation did not finish, so entries \
         cannot be applied to it",
        hint = "replay a --data-dir that includes its database, or a --snapshot"
    ]
    .with_id("installation-unfinished")
}

pub(super) fn failed(why: Message) -> Fatal {
    Fatal::new(Cause::Failed, why)
}
