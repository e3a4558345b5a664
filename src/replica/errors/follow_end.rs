//! The reasons why `Replica::follow` returns, and how they map to halts and exit codes.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_model::pipeline;
use etcd_syncer_model::pipeline::resolve::UnknownVersion;

use crate::standby::Failure;
use crate::{CommitError, WriteError};

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum FollowEnd {
    /// Cancelled, with no write in flight.
    Stopped,
    /// Cancelled, and the standby did not respond to the batch in flight in time. The next instance
    /// learns the outcome from the checkpoint.
    StoppedInFlight,
    /// The input channel was closed, and all entries are written.
    Closed,
    Pipeline(#[from] pipeline::PipelineError),
    /// A member of the primary runs an etcd version whose apply rules are unknown.
    Version(#[from] UnknownVersion),
    Write(#[from] CommitError),
    TooLarge {
        index: RaftIndex,
        /// The standby's error, with a limit that would be sufficient.
        failure: Failure,
    },
}

impl ToMessage for FollowEnd {
    fn to_message(&self) -> Message {
        match self {
            Self::Stopped => message!["stopped"],
            Self::StoppedInFlight => {
                message!["stopped while waiting for a response from the standby"]
            }
            Self::Closed => message!["the input was closed"],
            Self::Pipeline(error) => error.to_message(),
            Self::Version(error) => error.to_message(),
            Self::Write(error) => error.to_message(),
            Self::TooLarge { index, failure } => {
                message!["entry {index} exceeds the standby's request limit: ", failure.detail()]
                    .with_id("entry-too-large")
            }
        }
    }
}

impl FollowEnd {
    /// The corresponding halt, or `None` if the stop was requested.
    pub fn halt(&self) -> Option<Halt> {
        let cause = match self {
            Self::Stopped | Self::StoppedInFlight | Self::Closed => return None,
            Self::Write(error) => error.cause(),
            Self::Pipeline(_) | Self::Version(_) | Self::TooLarge { .. } => Cause::Halted,
        };
        Some(Halt::new(cause, self))
    }

    /// True if a snapshot from after the halting entry gets past the halt. A value that is too
    /// large for the standby is in the snapshot too.
    pub fn needs_later_snapshot(&self) -> bool {
        use pipeline::PipelineError::{Decode, Plan, Resolve, Undetermined};
        matches!(self, Self::Pipeline(Decode(_) | Resolve(_) | Plan(_) | Undetermined(_)))
    }

    /// True if replication halted at an entry that the standby is missing.
    pub(crate) fn is_unapplied_entry(&self) -> bool {
        use pipeline::PipelineError::{BeyondLastRevision, Gap};
        match self {
            // An entry beyond the requested revision is not wanted, and the source recovers from a
            // gap.
            Self::Pipeline(BeyondLastRevision { .. } | Gap { .. }) => false,
            Self::Pipeline(_)
            | Self::TooLarge { .. }
            | Self::Write(CommitError::Standby(WriteError::Unsafe(_))) => true,
            Self::Stopped
            | Self::StoppedInFlight
            | Self::Closed
            | Self::Version(_)
            | Self::Write(_) => false,
        }
    }
}

impl From<WriteError> for FollowEnd {
    fn from(error: WriteError) -> Self {
        Self::Write(error.into())
    }
}
