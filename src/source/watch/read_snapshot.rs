//! Reads a snapshot that was downloaded from the primary, off the async runtime. IO.

use std::fs::File;

use etcd_syncer_base::text::{Message, ToMessage as _};
use etcd_syncer_model::pipeline::resolve::AuthState;
use etcd_syncer_model::snapshot::{self, Contents, DatabaseError, DbFile};
use etcd_syncer_net::client::SnapshotError;
use tokio::task::spawn_blocking;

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
