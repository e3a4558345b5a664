//! The errors of a commit, and their exit codes.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::{Message, ToMessage, message};

use super::write_error::WriteError;
use crate::standby::Failure;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum CommitError {
    Standby(#[from] WriteError),
    /// The batch cannot be split further, and still exceeds the standby's request limits.
    TooLarge(Failure),
    Ledger(Failure),
    Unfinished(RaftIndex),
}

impl ToMessage for CommitError {
    fn to_message(&self) -> Message {
        match self {
            Self::Standby(error) => error.to_message(),
            Self::TooLarge(failure) => failure.to_message().without_id(),
            Self::Ledger(failure) => message![
                "cannot write the ledger: ",
                failure.to_message().without_id(),
                hint = "raise --max-request-bytes and --max-txn-ops on the standby to at least \
                        etcd's defaults"
            ],
            Self::Unfinished(index) => message![
                "the ledger records of entry {index} were damaged while its keys were being \
                 deleted",
                hint = "restart etcd-syncer, which then compares the standby with a snapshot of \
                        the primary"
            ],
        }
    }
}

impl CommitError {
    pub fn cause(&self) -> Cause {
        match self {
            Self::Standby(error) => error.cause(),
            Self::TooLarge(_) | Self::Ledger(_) | Self::Unfinished(_) => Cause::Halted,
        }
    }
}
