//! The errors of a snapshot installation, with their exit codes and messages.

use crate::etcd::ids::{RaftIndex, Revision};
use crate::exit::{Exit, Halt};
use crate::pipeline::resolve::DisplayKey;
use crate::replica::{CommitError, WriteError};
use crate::snapshot;
use crate::standby::Failure;
use crate::text::{Command, Message, ToMessage, message};

/// Why a snapshot was not installed. The ledger includes whatever was already written, so the next
/// installation resumes from there.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    #[error("open the snapshot: {0}")]
    Open(#[from] snapshot::FileError),
    #[error("read the snapshot: {0}")]
    Read(#[from] snapshot::DatabaseError),
    #[error("read a value of the snapshot: {0}")]
    Value(#[from] snapshot::bbolt::BboltError),
    #[error(
        "the snapshot should be at index {said}, but its database is at {found}: it belongs to another \
         cluster, or was damaged"
    )]
    Index {
        /// The index in the leader's message.
        said: RaftIndex,
        /// The index in the database.
        found: RaftIndex,
    },
    /// The primary was rolled back to before the checkpoint.
    #[error("{}", self.to_message())]
    Older {
        /// The snapshot's revision.
        found: Revision,
        /// The checkpoint's revision.
        held: Revision,
    },
    /// The primary has rewritten a revision that the standby has already replicated.
    #[error("{}", self.to_message())]
    Rewritten {
        key: DisplayKey,
        revision: Revision,
        /// The checkpoint's revision.
        held: Revision,
    },
    #[error(
        "the database has older users than the standby, so its member was behind: take another member, \
         or go without it"
    )]
    OlderUsers,
    #[error(transparent)]
    Write(CommitError),
    #[error("a key of the snapshot does not fit into a request of the standby: {0}")]
    TooLarge(Failure),
    #[error("reading the snapshot ended in a panic; see the log")]
    Panicked,
}

impl InstallError {
    /// True if the snapshot's history has diverged from the standby's.
    #[must_use]
    pub fn is_new_history(&self) -> bool {
        matches!(self, Self::Older { .. } | Self::Rewritten { .. })
    }

    #[must_use]
    pub fn halt(&self) -> Halt {
        let exit = match self {
            Self::Write(error) => error.exit(),
            Self::Open(_)
            | Self::Read(_)
            | Self::Value(_)
            | Self::Index { .. }
            | Self::Older { .. }
            | Self::Rewritten { .. }
            | Self::OlderUsers
            | Self::TooLarge(_)
            | Self::Panicked => Exit::Halted,
        };
        Halt::new(exit, self)
    }
}

impl ToMessage for InstallError {
    fn to_message(&self) -> Message {
        match self {
            Self::Older { found, held } => message![
                "the snapshot is at revision {found}, and the standby holds {held} of this primary \
                 already: the primary was restored from a backup, or lost entries; ",
                Command::syncer("resync"),
                " makes the standby its copy again"
            ],
            Self::Rewritten {
                key,
                revision,
                held,
            } => message![
                "the snapshot differs in {key} as written at revision {revision} from the standby, \
                 which holds the primary up to revision {held}: the primary was restored from a \
                 backup, or old files were put back; the standby stays as it is, as it may hold \
                 the only copy of what was lost; ",
                Command::syncer("resync"),
                " makes it the copy of the new history"
            ],
            Self::Write(error) => error.to_message(),
            Self::Open(_)
            | Self::Read(_)
            | Self::Value(_)
            | Self::Index { .. }
            | Self::OlderUsers
            | Self::TooLarge(_)
            | Self::Panicked => Message::plain(self),
        }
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
