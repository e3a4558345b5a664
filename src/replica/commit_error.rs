//! The errors of a commit, and their exit codes.

use super::write_error::WriteError;
use crate::etcd::ids::RaftIndex;
use crate::exit::Cause;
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
        "cannot write the ledger: {0}; hint: raise --max-request-bytes and --max-txn-ops on the \
         standby to at least etcd's defaults"
    )]
    Ledger(Failure),
    #[error(
        "the ledger records of entry {0} were damaged while its keys were being deleted; hint: \
         restart etcd-syncer, which then compares the standby with a snapshot of the primary"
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
    pub fn cause(&self) -> Cause {
        match self {
            Self::Standby(error) => error.cause(),
            Self::TooLarge(_) | Self::Ledger(_) | Self::Unfinished(_) => Cause::Halted,
        }
    }
}
