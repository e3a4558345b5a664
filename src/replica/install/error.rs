//! The errors of a snapshot installation, with their exit codes.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_base::text::{Command, Message, ToMessage, message};
use etcd_syncer_model::snapshot::DatabaseError;
use etcd_syncer_model::snapshot::bbolt::BboltError;

use crate::{CommitError, WriteError};

/// Why a snapshot was not installed. The ledger includes whatever was already written, so the next
/// installation resumes from there.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum InstallError {
    /// The snapshot's history has diverged from the standby's.
    NewHistory(Message),
    Write(CommitError),
    Other(Message),
}

impl ToMessage for InstallError {
    fn to_message(&self) -> Message {
        match self {
            Self::NewHistory(why) | Self::Other(why) => why.clone(),
            Self::Write(error) => error.to_message(),
        }
    }
}

impl InstallError {
    /// The primary was rolled back to the revision `found`, which is before the checkpoint.
    pub fn older(found: Revision, replicated: Revision) -> Self {
        Self::NewHistory(
            message![
                "the snapshot is at revision {found}, but the standby has already replicated \
                 revision {replicated}: the primary was restored from a backup, or lost entries",
                hint = "to overwrite the standby with the primary's current state, run ",
                Command::syncer("resync")
            ]
            .with_id("history-lower-revision"),
        )
    }

    pub fn is_new_history(&self) -> bool {
        matches!(self, Self::NewHistory(_))
    }

    pub fn halt(&self) -> Halt {
        let cause = if let Self::Write(error) = self { error.cause() } else { Cause::Halted };
        Halt::new(cause, self)
    }
}

impl From<DatabaseError> for InstallError {
    fn from(error: DatabaseError) -> Self {
        Self::Other(message!["cannot read the snapshot: ", error])
    }
}

impl From<BboltError> for InstallError {
    fn from(error: BboltError) -> Self {
        Self::Other(message!["cannot read a value from the snapshot: ", error])
    }
}

impl From<CommitError> for InstallError {
    fn from(error: CommitError) -> Self {
        let CommitError::TooLarge(failure) = error else {
            return Self::Write(error);
        };
        Self::Other(message![
            "a key in the snapshot exceeds the standby's request limit: ",
            failure.detail()
        ])
    }
}

impl From<WriteError> for InstallError {
    fn from(error: WriteError) -> Self {
        Self::Write(error.into())
    }
}
