//! Reads a snapshot that was downloaded from the primary, off the async runtime. IO.

use std::fs::File;

use tokio::task::spawn_blocking;

use crate::client::SnapshotError;
use crate::exit::with_causes;
use crate::snapshot::{self, Contents, DbFile};

/// Verifies the hash of a saved snapshot and reads its contents.
pub(super) async fn contents_of(file: &File) -> Result<Contents, SnapshotError> {
    let database = DbFile::of(file.try_clone()?)?;
    let reading = spawn_blocking(move || {
        snapshot::check_hash(&database)?;
        snapshot::read(&database)
    });
    let read = reading.await.map_err(|error| unreadable(&error))?;
    read.map_err(|error| unreadable(&error))
}

pub(super) fn unreadable(error: &dyn std::error::Error) -> SnapshotError {
    SnapshotError::Failed(with_causes(error))
}
