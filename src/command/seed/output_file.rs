//! Writes the output file of `seed` atomically, readable only by its owner.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use tempfile::NamedTempFile;

use crate::exit::{Cause, Fatal, with_causes};
use crate::snapshot::bbolt::PageSource;
use crate::snapshot::{self, Contents, DbFile, SeedError};

const BUFFER_BYTES: usize = 1 << 20;

/// Fails if `output` exists, unless `overwrite` is set.
pub(super) fn check(output: &Path, overwrite: bool) -> Result<(), Fatal> {
    if !overwrite && output.symlink_metadata().is_ok() {
        let message = format!(
            "{} already exists; hint: specify another file, or overwrite it with --force",
            output.display()
        );
        return Err(Fatal::new(Cause::Usage, message));
    }
    Ok(())
}

/// Creates an anonymous temporary file in the directory of `output`.
pub(super) fn unnamed(output: &Path) -> Result<File, Fatal> {
    tempfile::tempfile_in(folder(output)).map_err(|error| failed(output, &error))
}

/// Writes the standby's database, followed by the hash that `etcdutl snapshot restore` expects at
/// the end of a saved snapshot. Returns the file's size in bytes.
pub(super) fn write(
    output: &Path,
    overwrite: bool,
    source: &DbFile,
    contents: &Contents,
    own: &[(Bytes, Bytes)],
) -> Result<u64, Fatal> {
    let written = || {
        let partial = NamedTempFile::with_prefix_in(".etcd-syncer-seed-", folder(output))?;
        let mut file = partial.as_file();
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        drop(snapshot::write_seed(source, contents, own, out)?);
        let database = DbFile::of(file.try_clone()?)?;
        file.write_all(&snapshot::hash(&database, database.size())?)?;
        file.sync_all()?;
        let persisted = if overwrite {
            partial.persist(output)
        } else {
            partial.persist_noclobber(output)
        };
        let file = persisted.map_err(|error| error.error)?;
        File::open(folder(output))?.sync_all()?;
        Ok::<_, SeedError>(file.metadata()?.len())
    };
    written().map_err(|error| failed(output, &error))
}

pub(super) fn failed(output: &Path, error: &dyn std::error::Error) -> Fatal {
    let message = format!("cannot write {}: {}", output.display(), with_causes(error));
    Fatal::new(Cause::Failed, message)
}

pub(super) fn folder(output: &Path) -> &Path {
    let folder = output
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}
