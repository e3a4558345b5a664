//! Why a replica stopped following.

use super::standby::Failure;
use super::{CommitError, WriteError};
use crate::etcd::ids::RaftIndex;
use crate::exit::{Exit, Halt};
use crate::pipeline;
use crate::pipeline::resolve::UnknownVersion;
use crate::text::{Message, ToMessage};

#[derive(Debug, thiserror::Error)]
pub enum End {
    /// It was told to; nothing is in flight.
    #[error("stopped")]
    Stopped,
    /// It was told to, and the standby did not answer about the batch in flight in time. The next
    /// process settles it by the checkpoint.
    #[error("stopped while the standby did not answer")]
    StoppedInFlight,
    /// There are no more entries, and all are written.
    #[error("the input was closed")]
    Closed,
    #[error(transparent)]
    Pipeline(#[from] pipeline::PipelineError),
    /// A member of the primary runs a release whose rules are not known.
    #[error(transparent)]
    Version(#[from] UnknownVersion),
    #[error(transparent)]
    Write(#[from] CommitError),
    #[error("entry {index} does not fit into a request of the standby: {failure}")]
    TooLarge {
        index: RaftIndex,
        /// The standby's refusal, and a limit that would be high enough.
        failure: Failure,
    },
}

impl End {
    /// The halt that this end means; none for an end that was asked for.
    #[must_use]
    pub fn halt(&self) -> Option<Halt> {
        let exit = match self {
            Self::Stopped | Self::StoppedInFlight | Self::Closed => return None,
            Self::Write(error) => error.exit(),
            Self::Pipeline(_) | Self::Version(_) | Self::TooLarge { .. } => Exit::Halted,
        };
        Some(Halt::new(exit, self))
    }

    /// True if replication halts at an entry of the primary that the standby is missing.
    pub(super) fn is_unapplied_entry(&self) -> bool {
        use pipeline::PipelineError::{Beyond, Gap};
        match self {
            // The first is not wanted, and the source repairs the second.
            Self::Pipeline(Beyond { .. } | Gap { .. }) => false,
            Self::Pipeline(_) | Self::TooLarge { .. } => true,
            Self::Stopped
            | Self::StoppedInFlight
            | Self::Closed
            | Self::Version(_)
            | Self::Write(_) => false,
        }
    }
}

impl From<WriteError> for End {
    fn from(error: WriteError) -> Self {
        Self::Write(error.into())
    }
}

impl ToMessage for End {
    fn to_message(&self) -> Message {
        match self {
            Self::Pipeline(error) => error.to_message(),
            Self::Write(error) => error.to_message(),
            Self::Stopped
            | Self::StoppedInFlight
            | Self::Closed
            | Self::Version(_)
            | Self::TooLarge { .. } => Message::plain(self),
        }
    }
}
