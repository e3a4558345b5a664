//! The file that is made: whole or not there, and for its owner only. IO.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use tempfile::NamedTempFile;

use crate::exit::{Exit, Fatal, with_causes};
use crate::snapshot::bbolt::PageSource;
use crate::snapshot::{self, Contents, DbFile, SeedError};

const BUFFER_BYTES: usize = 1 << 20;

/// Makes sure that nothing is lost by writing it.
pub(super) fn check(output: &Path, overwrite: bool) -> Result<(), Fatal> {
    if !overwrite && output.symlink_metadata().is_ok() {
        let message = format!(
            "{} is there already: name another file, or overwrite it with --force",
            output.display()
        );
        return Err(Fatal::new(Exit::Usage, message));
    }
    Ok(())
}

/// A file beside `output` that is gone as soon as it is closed.
pub(super) fn unnamed(output: &Path) -> Result<File, Fatal> {
    tempfile::tempfile_in(folder(output)).map_err(|error| failed(output, &error))
}

/// Writes the database of a standby, and the hash with which a saved snapshot ends; how many bytes
/// that is.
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
    Fatal::new(Exit::Failed, message)
}

pub(super) fn folder(output: &Path) -> &Path {
    let folder = output
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}
