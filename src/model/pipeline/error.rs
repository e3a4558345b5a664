//! The errors of `Pipeline::poll`. Each halts the stream, and identifies the entry or revision.

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::text::{Message, ToMessage, message};

use super::entry;
use super::plan::TooLarge;
use super::resolve::{self, DisplayKey, UnknownVersion};

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum PipelineError {
    Decode(#[from] entry::EntryError),
    Resolve(#[from] resolve::ResolveError),
    Plan(#[from] TooLarge),
    Version(#[from] UnknownVersion),
    OutOfScope {
        index: RaftIndex,
        kind: &'static str,
        key: DisplayKey,
        /// Why the primary did not provide the value.
        why: Box<Message>,
    },
    BeyondLastRevision {
        index: RaftIndex,
        revision: Revision,
    },
    Ambiguous(resolve::ResolveError, Box<Message>),
    /// A source of updates, such as a watch, has lost an earlier update.
    Gap {
        revision: Revision,
        key: DisplayKey,
    },
}

impl ToMessage for PipelineError {
    fn to_message(&self) -> Message {
        match self {
            Self::Decode(error) => error.to_message(),
            Self::Resolve(error) => error.to_message(),
            Self::Plan(error) => {
                message!["cannot build a batch: ", error].with_id("revision-too-large")
            }
            Self::Version(error) => error.to_message(),
            Self::OutOfScope { index, kind, key, why } => message![
                "cannot evaluate entry {index} ({kind}): it has a less-than or greater-than \
                 comparison on the value of {key}, which is outside the stream's scope, and the \
                 primary did not provide that value: ",
                why.to_message()
            ]
            .with_id("value-out-of-scope"),
            Self::BeyondLastRevision { index, revision } => message![
                "entry {index} creates revision {revision}, which is past the last requested \
                 revision"
            ],
            Self::Ambiguous(error, why) => {
                let message = message![
                    "querying the primary did not determine the outcome (",
                    why.cause(),
                    "): ",
                    error
                ];
                why.hints().fold(message, Message::with_hint)
            }
            Self::Gap { revision, key } => message![
                "revision {revision} changes {key} in a way that is inconsistent with the key's \
                 last known state"
            ],
        }
    }
}
