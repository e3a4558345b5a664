//! The format numbers of a stored checkpoint, and the errors for one that cannot be read. Pure.

/// The format that this release writes. It also reads the formats of all earlier releases.
pub(super) const FORMAT: u32 = 6;
/// The last format that does not record which revisions were merged.
pub(super) const FORMAT_WITHOUT_MERGED: u32 = 4;
/// The format of releases that attached the standby's keys to leases during replication.
pub(super) const FORMAT_WITH_LEASES: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    #[error("the checkpoint cannot be decoded: it is damaged, or was not written by etcd-syncer")]
    Bytes,
    #[error(
        "the checkpoint has format {format}, written by etcd-syncer {}, but this version ({}) \
         reads formats {FORMAT_WITH_LEASES} to {FORMAT}",
        if version.is_empty() { "of an unknown version" } else { version },
        env!("CARGO_PKG_VERSION")
    )]
    Format { format: u32, version: String },
    #[error("the checkpoint is in phase {0}, which this version of etcd-syncer does not know")]
    Phase(u32),
    #[error("the checkpoint has fields that this version of etcd-syncer does not know")]
    Unknown,
    #[error("the standby was promoted or is being promoted, so replication has stopped")]
    Promoted,
}
