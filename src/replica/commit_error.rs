//! The errors of a commit, and their exit codes.

use super::exactly_once_writer::WriteError;
use crate::etcd::ids::RaftIndex;
use crate::exit::Exit;
use crate::standby::Failure;
use crate::text::{Message, ToMessage};

#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    #[error(transparent)]
    Standby(#[from] WriteError),
    /// The batch cannot be split further, and still exceeds the standby's request limits.
    #[error("{0}")]
    TooLarge(Failure),
    #[error(
        "write the ledger: {0}; raise --max-request-bytes and --max-txn-ops on the standby to \
         etcd's defaults or more"
    )]
    Ledger(Failure),
    #[error(
        "the records of entry {0} in the ledger were damaged while its keys were deleted; the next \
         process compares a snapshot of the primary with the standby"
    )]
    Unfinished(RaftIndex),
}

impl ToMessage for CommitError {
    fn to_message(&self) -> Message {
        match self {
            Self::Standby(error) => error.to_message(),
            Self::TooLarge(_) | Self::Ledger(_) | Self::Unfinished(_) => Message::plain(self),
        }
    }
}

impl CommitError {
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::Standby(error) => error.exit(),
            Self::TooLarge(_) | Self::Ledger(_) | Self::Unfinished(_) => Exit::Halted,
        }
    }
}
