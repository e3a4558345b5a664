//! Errors from reading an etcd database. Pure.

use super::{bbolt, store};

#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error(transparent)]
    Bbolt(#[from] bbolt::BboltError),
    #[error("bucket \"{0}\" is missing: the file is not an etcd database, or is damaged")]
    NoBucket(&'static str),
    #[error(
        "invalid record in bucket \"{bucket}\", value at byte {at}: {flaw}; the file is damaged, \
         or was written by an unsupported etcd version"
    )]
    Record {
        bucket: &'static str,
        at: u64,
        flaw: store::RecordDecodeError,
    },
    #[error(
        "the SHA-256 hash at the end of the file does not match its content; hint: download it \
         again"
    )]
    HashMismatch,
    #[error(
        "the file is truncated or is not a database: its {0} bytes are not a whole number of \
         pages, with or without a hash; hint: download it again"
    )]
    OddLength(u64),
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
