//! Downloads, reads and saves the copies of both clusters' databases for `rejoin`.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::ToMessage;
use etcd_syncer_command::files::durable_directory::check_durable;
use etcd_syncer_command::files::partial_file::PartialFile;
use etcd_syncer_command::files::temporary_database::TemporaryDatabase;
use etcd_syncer_model::pipeline::resolve::{Digest, PrimaryState, ResolverSettings};
use etcd_syncer_model::snapshot::{self, DatabaseError, DbFile};
use etcd_syncer_net::client::Cluster;

pub(super) fn create(directory: &Path) -> Result<TemporaryDatabase, Fatal> {
    TemporaryDatabase::create_in(directory).map_err(|error| unwritable(directory, &error))
}

pub(super) async fn download(
    cluster: &Cluster,
    directory: &Path,
) -> Result<TemporaryDatabase, Fatal> {
    let database = create(directory)?;
    let file = database.as_file().try_clone();
    cluster.save(file.map_err(|error| unwritable(directory, &error))?).await?;
    Ok(database)
}

/// Runs `reader` on a blocking thread.
pub(super) async fn read<T: Send + 'static>(
    database: &TemporaryDatabase,
    reader: impl FnOnce(&DbFile) -> Result<T, DatabaseError> + Send + 'static,
) -> Result<T, Fatal> {
    let unreadable =
        |error: &dyn ToMessage| fatal![Cause::Failed, "cannot read a downloaded database: ", error];
    let source =
        database.as_file().try_clone().and_then(DbFile::of).map_err(|error| unreadable(&error))?;
    let result = tokio::task::spawn_blocking(move || reader(&source)).await;
    result.map_err(|_| Fatal::panicked())?.map_err(|error| unreadable(&error))
}

/// The state in a database. It can be compared with any state that has the same `settings`.
pub(super) fn state(
    source: &DbFile,
    settings: ResolverSettings,
) -> Result<PrimaryState, DatabaseError> {
    snapshot::check_hash(source)?;
    let contents = snapshot::read(source)?;
    let digests = snapshot::digests(source, &contents.keys, &settings.digest_key)?;
    let none = Digest::from_bytes([0; 16]);
    Ok(contents.primary_state(settings, |index, _| digests.get(index).copied().unwrap_or(none)))
}

/// Saves the old primary's database durably, readable only by its owner. Returns the path.
pub(super) async fn save(
    database: &TemporaryDatabase,
    directory: &Path,
    cluster: ClusterId,
    revision: i64,
) -> Result<PathBuf, Fatal> {
    check_durable(directory)?;
    let path = directory.join(format!("old-primary-{cluster}-{revision}.db"));
    let source = database.as_file().try_clone();
    tokio::task::spawn_blocking(move || {
        copy(source?, &path)?;
        Ok(path)
    })
    .await
    .map_err(|_| Fatal::panicked())?
    .map_err(|error| unwritable(directory, &error))
}

fn copy(mut source: File, path: &Path) -> io::Result<()> {
    let copy = PartialFile::create(path)?;
    source.rewind()?;
    io::copy(&mut source, &mut copy.as_file())?;
    copy.persist(true)
}

fn unwritable(directory: &Path, error: &io::Error) -> Fatal {
    let directory = directory.display();
    fatal![
        Cause::Failed,
        "cannot write to {directory}: {error}",
        hint = "specify another directory with --dir"
    ]
}
