//! Why a guarded write to the standby has failed, permanently or for now. Pure.

use bytes::Bytes;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Escape as _, Message, ToMessage, message};

use crate::standby::Failure;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum WriteError {
    /// Another process wrote the checkpoint. Nothing of the batch was written.
    Fenced {
        key: Bytes,
        found: String,
    },
    Promoted,
    Emptied {
        key: Bytes,
    },
    /// Like `Fenced`, but the other writer is an instance that took over the stream's lock.
    TakenOver {
        found: String,
    },
    /// The standby rejected the request, and a retry will not help. Nothing was written.
    Refused(Failure),
    /// Writing would expose the primary's data, or delete the standby's own users.
    Unsafe(Message),
}

impl ToMessage for WriteError {
    fn to_message(&self) -> Message {
        match self {
            Self::Fenced { key, found } => message![
                format!(
                    "another instance or command writes to this stream: the checkpoint {} is \
                     {found}",
                    key.escaped()
                ),
                hint = "unless a promotion is in progress, stop one of the two instances"
            ]
            .with_id("checkpoint-fenced"),
            Self::Promoted => message!["the standby was promoted or is being promoted"]
                .with_id("standby-promoted"),
            Self::Emptied { key } => message![
                format!(
                    "the standby was emptied: its checkpoint {} is missing, and it has no record \
                     of a promotion",
                    key.escaped()
                ),
                hint = "start etcd-syncer again, which reports the next step"
            ]
            .with_id("standby-emptied"),
            Self::TakenOver { found } => {
                message!["another instance has taken over the stream: the checkpoint is {found}"]
                    .with_id("taken-over")
            }
            Self::Refused(error) => error.to_message(),
            Self::Unsafe(why) => {
                message![why, hint = "then restart etcd-syncer, or repeat the command"]
            }
        }
    }
}

impl WriteError {
    pub fn cause(&self) -> Cause {
        match self {
            Self::Fenced { .. } => Cause::Overwritten,
            Self::Promoted => Cause::Promoted,
            Self::Emptied { .. } => Cause::Emptied,
            Self::TakenOver { .. } => Cause::TakenOver,
            Self::Refused(_) => Cause::StandbyRefuses,
            Self::Unsafe(_) => Cause::Halted,
        }
    }
}

impl From<WriteError> for Fatal {
    fn from(error: WriteError) -> Self {
        Self::new(error.cause(), error)
    }
}

/// The failure that currently blocks writes to the standby, while they are being retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteFailure {
    pub message: Message,
    pub is_out_of_space: bool,
}

impl From<&Failure> for WriteFailure {
    fn from(failure: &Failure) -> Self {
        Self {
            message: failure.to_message(),
            is_out_of_space: matches!(failure, Failure::NoSpace(_)),
        }
    }
}

impl From<Message> for WriteFailure {
    fn from(message: Message) -> Self {
        Self { message, is_out_of_space: false }
    }
}
