//! Detects and verifies the hash at the end of a saved snapshot, read through a [`PageSource`].
//! Pure.
//!
//! `etcdctl snapshot save` appends a SHA-256 hash to the database. The file in a data directory and
//! the snapshot that members send to each other have no hash.
//!
//! # Source
//! etcd `server/etcdserver/api/v3rpc/maintenance.go`, `etcdutl/snapshot/v3_snapshot.go`.

use etcd_syncer_base::text::message;
use sha2::{Digest as _, Sha256};

use super::bbolt::{BboltError, Database, PageSource};
use super::error::DatabaseError;

/// Whether a file ends in a hash, judged by its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileForm {
    /// A database from a data directory, or a saved snapshot whose hash was removed.
    Plain,
    /// A saved snapshot: a database and its hash.
    Saved,
}

impl FileForm {
    pub fn of(size: u64) -> Result<Self, DatabaseError> {
        match size % PAGE_BYTES_UNIT {
            0 => Ok(Self::Plain),
            HASH_BYTES => Ok(Self::Saved),
            _ => Err(message![
                "the file is truncated: its {size} bytes are not a whole \
                 number of pages, with or without a hash",
                hint = "download it again"
            ]
            .into()),
        }
    }

    /// The length of the file without the hash.
    pub fn content_bytes(self, size: u64) -> u64 {
        match self {
            Self::Plain => size,
            Self::Saved => size.saturating_sub(HASH_BYTES),
        }
    }
}

/// Reads a saved snapshot completely and verifies its hash. A plain database has no hash and always
/// passes.
pub fn check_hash<S: PageSource + ?Sized>(source: &S) -> Result<FileForm, DatabaseError> {
    // The length and the last bytes say nothing about a file of another format.
    if let Err(error @ BboltError::Meta(_)) = Database::open(source) {
        return Err(error.into());
    }
    let size = source.size();
    let form = FileForm::of(size)?;
    let content = form.content_bytes(size);
    if form == FileForm::Plain {
        return Ok(form);
    }
    let mut stored = [0; 32];
    source.fill(&mut stored, content)?;
    if hash(source, content)? != stored {
        return Err(message![
            "the SHA-256 hash at the end of the file does not match its content",
            hint = "download it again",
            hint = "etcd's hashkv changes a snapshot without harming its keys. If it has read this \
                    one, cut the last 32 bytes off a copy, and pass that"
        ]
        .into());
    }
    Ok(form)
}

/// The hash of the first `bytes` bytes, as a saved snapshot stores it.
pub fn hash<S: PageSource + ?Sized>(source: &S, bytes: u64) -> Result<[u8; 32], DatabaseError> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut offset = 0;
    while offset < bytes {
        let left = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
        buffer.truncate(left);
        source.fill(&mut buffer, offset)?;
        hash.update(&buffer);
        offset += buffer.len() as u64;
    }
    Ok(hash.finalize().into())
}

const HASH_BYTES: u64 = 32;
/// Every page size is a multiple of this.
const PAGE_BYTES_UNIT: u64 = 512;
const BUFFER_BYTES: usize = 1 << 20;
