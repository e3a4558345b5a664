//! Errors from reading an etcd database. Pure.

use etcd_syncer_base::text::{Message, ToMessage, message};

use super::{bbolt, store};

#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error(transparent)]
    Bbolt(#[from] bbolt::BboltError),
    #[error(transparent)]
    Damaged(#[from] Message),
}

impl ToMessage for DatabaseError {
    fn to_message(&self) -> Message {
        match self {
            Self::Bbolt(error) => error.to_message(),
            Self::Damaged(why) => why.clone(),
        }
    }
}

impl DatabaseError {
    pub(super) fn record(
        bucket: &str,
        element: bbolt::Element<'_>,
        flaw: &store::RecordDecodeError,
    ) -> Self {
        let at = element.value_at;
        Self::Damaged(message![
            "invalid record in bucket \"{bucket}\", value at byte {at}: {flaw}; the file is \
             damaged, or was written by an unsupported etcd version"
        ])
    }

    /// Keeps the operating system's error, by which a caller tells a failing disk from damage.
    pub fn into_io(self) -> std::io::Error {
        if let Self::Bbolt(bbolt::BboltError::Read { why, .. }) = self {
            return why;
        }
        std::io::Error::other(self.to_message())
    }
}
