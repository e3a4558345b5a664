//! Reads a snapshot that was downloaded from the primary, off the async runtime. IO.

use std::fs::File;

use tokio::task::spawn_blocking;

use crate::client::SnapshotError;
use crate::pipeline::resolve::AuthState;
use crate::snapshot::{self, Contents, DatabaseError, DbFile};
use crate::text::{Message, ToMessage as _};

/// Verifies the hash of a saved snapshot and reads its contents.
pub(super) async fn contents_of(file: &File) -> Result<Contents, SnapshotError> {
    verify_and_read(file, |database| snapshot::read(database)).await
}

/// The same for only its users and roles.
pub(super) async fn users_of(file: &File) -> Result<AuthState, SnapshotError> {
    verify_and_read(file, |database| snapshot::auth(database)).await
}

async fn verify_and_read<T: Send + 'static>(
    file: &File,
    read: fn(&DbFile) -> Result<T, DatabaseError>,
) -> Result<T, SnapshotError> {
    let database = DbFile::of(file.try_clone()?)?;
    let task = spawn_blocking(move || {
        snapshot::check_hash(&database)?;
        read(&database)
    });
    task.await
        .map_err(|error| SnapshotError::Failed(Message::plain(error)))?
        .map_err(|error| SnapshotError::Failed(error.to_message()))
}
