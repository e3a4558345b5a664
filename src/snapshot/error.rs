//! Errors from reading an etcd database. Pure.

use super::{bbolt, store};

#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error(transparent)]
    Bbolt(#[from] bbolt::BboltError),
    #[error("there is no bucket \"{0}\": this is no database of etcd, or it is damaged")]
    NoBucket(&'static str),
    #[error(
        "a record of bucket \"{bucket}\", value at byte {at}: {flaw}; the file is damaged, or a \
         release of etcd wrote it that is not known"
    )]
    Record {
        bucket: &'static str,
        at: u64,
        flaw: store::RecordDecodeError,
    },
    #[error("the SHA-256 hash at the end of the file is not that of the file; fetch it again")]
    HashMismatch,
    #[error(
        "the file has {0} bytes, which is neither whole pages nor whole pages and a hash: it is \
         cut short, or it is no database; fetch it again"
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
