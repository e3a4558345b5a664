//! The error for entries that cannot be decoded.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::text::{Message, ToMessage, message};

/// An entry that cannot be decoded. Always halts the stream, as continuing would skip the entry's
/// effect.
///
/// The messages never contain a value, a name or a secret from the entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct EntryError {
    pub index: RaftIndex,
    pub problem: Message,
}

impl ToMessage for EntryError {
    fn to_message(&self) -> Message {
        let Self { index, problem } = self;
        message!["cannot decode entry {index}: ", problem]
    }
}
