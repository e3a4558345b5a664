//! Errors from reading an etcd database. Pure.

use etcd_syncer_base::text::{Message, ToMessage, message};

use super::{bbolt, store};

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum DatabaseError {
    #[error(transparent)]
    Bbolt(#[from] bbolt::BboltError),
    NoBucket(&'static str),
    Record {
        bucket: &'static str,
        at: u64,
        flaw: store::RecordDecodeError,
    },
    HashMismatch,
    OddLength(u64),
}

impl ToMessage for DatabaseError {
    fn to_message(&self) -> Message {
        match self {
            Self::Bbolt(error) => error.to_message(),
            Self::NoBucket(bucket) => message![
                "bucket \"{bucket}\" is missing: the file is not an etcd database, or is damaged"
            ],
            Self::Record { bucket, at, flaw } => message![
                "invalid record in bucket \"{bucket}\", value at byte {at}: {flaw}; the file is \
                 damaged, or was written by an unsupported etcd version"
            ],
            Self::HashMismatch => message![
                "the SHA-256 hash at the end of the file does not match its content",
                hint = "download it again"
            ],
            Self::OddLength(bytes) => message![
                "the file is truncated or is not a database: its {bytes} bytes are not a whole \
                 number of pages, with or without a hash",
                hint = "download it again"
            ],
        }
    }
}

impl DatabaseError {
    pub(super) fn record(
        bucket: &'static str,
        element: bbolt::Element<'_>,
        flaw: store::RecordDecodeError,
    ) -> Self {
        let at = element.value_at;
        Self::Record { bucket, at, flaw }
    }
}

impl DatabaseError {
    /// Keeps the operating system's error, by which a caller tells a failing disk from damage.
    pub fn into_io(self) -> std::io::Error {
        if let Self::Bbolt(bbolt::BboltError::Read { why, .. }) = self {
            return why;
        }
        std::io::Error::other(self.to_message())
    }
}
