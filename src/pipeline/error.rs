//! The errors of `Pipeline::poll`. Each halts the stream, and identifies the entry or revision.

use super::entry;
use super::plan::TooLarge;
use super::resolve::{self, DisplayKey, UnknownVersion};
use crate::etcd::ids::{RaftIndex, Revision};
use crate::text::{Message, ToMessage, message};

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PipelineError {
    #[error("{}", self.to_message())]
    Decode(#[from] entry::EntryError),
    #[error("{}", self.to_message())]
    Resolve(#[from] resolve::ResolveError),
    #[error("plan a batch: {0}")]
    Plan(#[from] TooLarge),
    #[error(transparent)]
    Version(#[from] UnknownVersion),
    #[error(
        "resolve entry {index} ({kind}): it compares by order the value of {key}, which is not in the \
         stream's scope, so its value is not known here; begin again with another --stream and a scope \
         that has the key in it, or install a snapshot taken after the entry"
    )]
    OutOfScope {
        index: RaftIndex,
        kind: &'static str,
        key: DisplayKey,
    },
    #[error("entry {index} makes revision {revision}, beyond the last one that is wanted")]
    BeyondLastRevision {
        index: RaftIndex,
        revision: Revision,
    },
    #[error("{}", self.to_message())]
    Ambiguous(resolve::ResolveError, String),
    /// A source of updates, such as a watch, has lost an earlier update.
    #[error("revision {revision} changes {key} in a way that does not follow from its last state")]
    Gap { revision: Revision, key: DisplayKey },
}

impl ToMessage for PipelineError {
    fn to_message(&self) -> Message {
        match self {
            Self::Decode(error) => message!["decode the log: ", error],
            Self::Resolve(error) => message!["resolve the log: ", error],
            Self::Ambiguous(error, why) => message![
                "resolve the log: ",
                error,
                ". The primary could not settle it: {why}"
            ],
            Self::Plan(_)
            | Self::Version(_)
            | Self::OutOfScope { .. }
            | Self::BeyondLastRevision { .. }
            | Self::Gap { .. } => Message::plain(self),
        }
    }
}
