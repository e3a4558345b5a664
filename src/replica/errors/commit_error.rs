//! The errors of a commit, and their exit codes.

use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::{Message, ToMessage};

use super::write_error::WriteError;
use crate::standby::Failure;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum CommitError {
    Standby(#[from] WriteError),
    /// The batch cannot be split further, and still exceeds the standby's request limits.
    TooLarge(Failure),
    /// The ledger cannot be written, or is damaged.
    Ledger(Message),
}

impl ToMessage for CommitError {
    fn to_message(&self) -> Message {
        match self {
            Self::Standby(error) => error.to_message(),
            Self::TooLarge(failure) => failure.to_message().without_id(),
            Self::Ledger(why) => why.clone(),
        }
    }
}

impl CommitError {
    pub fn cause(&self) -> Cause {
        match self {
            Self::Standby(error) => error.cause(),
            Self::TooLarge(_) | Self::Ledger(_) => Cause::Halted,
        }
    }
}
