//! The errors of `Pipeline::poll`. Each halts the stream, and identifies the entry or revision.

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::text::{Message, ToMessage, message};

use super::resolve::{self, DisplayKey, UnknownVersion};

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum PipelineError {
    Decode(Message),
    Resolve(#[from] resolve::ResolveError),
    Plan(Message),
    Version(#[from] UnknownVersion),
    /// The entry's effect depends on something that the primary did not provide.
    Undetermined(Message),
    BeyondLastRevision {
        index: RaftIndex,
        revision: Revision,
    },
    /// A source of updates, such as a watch, has lost an earlier update.
    Gap {
        revision: Revision,
        key: DisplayKey,
    },
}

impl ToMessage for PipelineError {
    fn to_message(&self) -> Message {
        match self {
            Self::Resolve(error) => error.to_message(),
            Self::Version(error) => error.to_message(),
            Self::Decode(why) | Self::Plan(why) | Self::Undetermined(why) => why.clone(),
            Self::BeyondLastRevision { index, revision } => message![
                "entry {index} creates revision {revision}, which is past the last requested \
                 revision"
            ],
            Self::Gap { revision, key } => message![
                "revision {revision} changes {key} in a way that is inconsistent with the key's \
                 last known state"
            ],
        }
    }
}
