//! The errors of a snapshot installation, with their exit codes and messages.

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_base::text::{Command, Message, ToMessage, message};
use etcd_syncer_model::pipeline::resolve::DisplayKey;
use etcd_syncer_model::snapshot;

use crate::standby::Failure;
use crate::{CommitError, WriteError};

/// Why a snapshot was not installed. The ledger includes whatever was already written, so the next
/// installation resumes from there.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum InstallError {
    Open(#[from] snapshot::FileError),
    Read(#[from] snapshot::DatabaseError),
    Value(#[from] snapshot::bbolt::BboltError),
    Index {
        /// The index in the leader's message.
        expected: RaftIndex,
        /// The index in the database.
        found: RaftIndex,
    },
    /// The primary was rolled back to before the checkpoint.
    Older {
        /// The snapshot's revision.
        found: Revision,
        /// The checkpoint's revision.
        replicated: Revision,
    },
    /// The primary has rewritten a revision that the standby has already replicated.
    Rewritten {
        key: DisplayKey,
        revision: Revision,
        /// The checkpoint's revision.
        replicated: Revision,
    },
    OlderUsers,
    /// The primary is too old for an empty standby.
    NeedsSeed(Message),
    Write(CommitError),
    TooLarge(Failure),
    Panicked,
}

impl ToMessage for InstallError {
    fn to_message(&self) -> Message {
        match self {
            Self::Open(error) => message!["cannot open the snapshot: ", error],
            Self::Read(error) => message!["cannot read the snapshot: ", error],
            Self::Value(error) => message!["cannot read a value from the snapshot: ", error],
            Self::Index { expected, found } => message![
                "the snapshot should be at index {expected}, but its database is at {found}: it is \
                 damaged or belongs to another cluster"
            ],
            Self::Older { found, replicated } => message![
                "the snapshot is at revision {found}, but the standby has already replicated \
                 revision {replicated}: the primary was restored from a backup, or lost entries",
                hint = "to overwrite the standby with the primary's current state, run ",
                Command::syncer("resync")
            ]
            .with_id("history-lower-revision"),
            Self::Rewritten { key, revision, replicated } => message![
                "the snapshot differs from the standby in {key}, written at revision {revision} \
                 (the standby has replicated up to revision {replicated}): the primary was \
                 restored from a backup or from old files. The standby is not modified, because it \
                 may have the only copy of the lost writes",
                hint = "to overwrite the standby with the primary's new history, run ",
                Command::syncer("resync")
            ]
            .with_id("history-snapshot-differs"),
            Self::OlderUsers => message![
                "the database has older users and roles than the standby, so its member was \
                 lagging",
                hint = "use another member's database, or continue without one"
            ],
            Self::NeedsSeed(why) => why.clone(),
            Self::Write(error) => error.to_message(),
            Self::TooLarge(failure) => message![
                "a key in the snapshot exceeds the standby's request limit: ",
                failure.detail()
            ],
            Self::Panicked => {
                message!["the snapshot reader panicked", hint = "see the log for details"]
            }
        }
    }
}

impl InstallError {
    /// True if the snapshot's history has diverged from the standby's.
    pub fn is_new_history(&self) -> bool {
        matches!(self, Self::Older { .. } | Self::Rewritten { .. })
    }

    pub fn halt(&self) -> Halt {
        let cause = match self {
            Self::Write(error) => error.cause(),
            Self::Open(_)
            | Self::Read(_)
            | Self::Value(_)
            | Self::Index { .. }
            | Self::Older { .. }
            | Self::Rewritten { .. }
            | Self::OlderUsers
            | Self::NeedsSeed(_)
            | Self::TooLarge(_)
            | Self::Panicked => Cause::Halted,
        };
        Halt::new(cause, self)
    }
}

impl From<CommitError> for InstallError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::TooLarge(failure) => Self::TooLarge(failure),
            error @ (CommitError::Standby(_)
            | CommitError::Ledger(_)
            | CommitError::Unfinished(_)) => Self::Write(error),
        }
    }
}

impl From<WriteError> for InstallError {
    fn from(error: WriteError) -> Self {
        Self::Write(error.into())
    }
}
