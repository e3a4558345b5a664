//! The error for invalid include, exclude and rewrite prefixes.

use etcd_syncer_base::text::{Message, ToMessage};

/// A set of prefixes that does not form a valid scope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ScopeError {
    /// The option to correct first. The message names it too.
    pub option: &'static str,
    pub message: Message,
}

impl ToMessage for ScopeError {
    fn to_message(&self) -> Message {
        self.message.clone()
    }
}
