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
    #[error("cannot build a batch: {0}")]
    Plan(#[from] TooLarge),
    #[error(transparent)]
    Version(#[from] UnknownVersion),
    #[error(
        "cannot evaluate entry {index} ({kind}): it has a less-than or greater-than comparison on \
         the value of {key}, which is outside the stream's scope and therefore unknown; hint: \
         install a snapshot taken after the entry, or start a new --stream whose scope includes \
         the key"
    )]
    OutOfScope {
        index: RaftIndex,
        kind: &'static str,
        key: DisplayKey,
    },
    #[error("entry {index} creates revision {revision}, which is past the last requested revision")]
    BeyondLastRevision {
        index: RaftIndex,
        revision: Revision,
    },
    #[error("{}", self.to_message())]
    Ambiguous(resolve::ResolveError, String),
    /// A source of updates, such as a watch, has lost an earlier update.
    #[error(
        "revision {revision} changes {key} in a way that is inconsistent with the key's last \
         known state"
    )]
    Gap { revision: Revision, key: DisplayKey },
}

impl ToMessage for PipelineError {
    fn to_message(&self) -> Message {
        match self {
            Self::Decode(error) => error.to_message(),
            Self::Resolve(error) => error.to_message(),
            Self::Ambiguous(error, why) => message![
                "querying the primary did not determine the outcome ({why}): ",
                error
            ],
            Self::Plan(_) => Message::plain(self).with_id("revision-too-large"),
            Self::OutOfScope { .. } => Message::plain(self).with_id("value-out-of-scope"),
            Self::Version(_) | Self::BeyondLastRevision { .. } | Self::Gap { .. } => {
                Message::plain(self)
            }
        }
    }
}
