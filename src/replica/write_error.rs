//! Why a guarded write to the standby has failed permanently. Pure.

use bytes::Bytes;

use crate::exit::{Cause, Fatal};
use crate::standby::Failure;
use crate::text::{Escape as _, Message, ToMessage};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Another process wrote the checkpoint. Nothing of the batch was written.
    #[error(
        "another instance or command writes to this stream: the checkpoint {} is {found}; hint: \
         unless a promotion is in progress, stop one of the two instances",
        .key.escaped()
    )]
    Fenced { key: Bytes, found: String },
    #[error("the standby was promoted or is being promoted, so replication has stopped")]
    Promoted,
    #[error(
        "the standby was emptied: its checkpoint {} is missing, and it has no record of a \
         promotion; hint: start etcd-syncer again, which reports the next step",
        .key.escaped()
    )]
    Emptied { key: Bytes },
    /// Like `Fenced`, but the other writer is an instance that took over the stream's lock.
    #[error("another instance has taken over the stream: the checkpoint is {found}")]
    TakenOver { found: String },
    /// The standby rejected the request, and a retry will not help. Nothing was written.
    #[error(transparent)]
    Refused(Failure),
}

impl WriteError {
    #[must_use]
    pub fn cause(&self) -> Cause {
        match self {
            Self::Fenced { .. } => Cause::Overwritten,
            Self::Promoted => Cause::Promoted,
            Self::Emptied { .. } => Cause::Emptied,
            Self::TakenOver { .. } => Cause::TakenOver,
            Self::Refused(_) => Cause::StandbyRefuses,
        }
    }
}

impl ToMessage for WriteError {
    fn to_message(&self) -> Message {
        match self {
            Self::Refused(failure) => failure.to_message(),
            Self::Fenced { .. } => Message::plain(self).with_id("checkpoint-fenced"),
            Self::Promoted => Message::plain(self).with_id("standby-promoted"),
            Self::Emptied { .. } => Message::plain(self).with_id("standby-emptied"),
            Self::TakenOver { .. } => Message::plain(self).with_id("taken-over"),
        }
    }
}

impl From<WriteError> for Fatal {
    fn from(error: WriteError) -> Self {
        Self::new(error.cause(), error)
    }
}
