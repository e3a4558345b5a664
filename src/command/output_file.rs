//! Writes the output file of `seed` or `restore` atomically, readable only by its owner.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::ToMessage;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, DbFile};
use tempfile::NamedTempFile;

const BUFFER_BYTES: usize = 1 << 20;

/// Fails if `output` exists, unless `overwrite` is set.
pub fn check(output: &Path, overwrite: bool) -> Result<(), Fatal> {
    if !overwrite && output.symlink_metadata().is_ok() {
        return Err(fatal![
            Cause::Usage,
            format!("{} already exists", output.display()),
            hint = "specify another file, or overwrite it with --force"
        ]);
    }
    Ok(())
}

/// Fails if `output` is an existing file that is `input` or lies below it, by whichever path.
pub fn check_is_not_input(output: &Path, input: &Path) -> Result<(), Fatal> {
    // A path that cannot be resolved names no file that could be lost.
    let (Ok(resolved), Ok(input)) = (output.canonicalize(), input.canonicalize()) else {
        return Ok(());
    };
    if !resolved.starts_with(input) {
        return Ok(());
    }
    Err(fatal![
        Cause::Usage,
        format!("{} is an input of this command", output.display()),
        hint = "specify another file for the output"
    ]
    .with_id("output-is-input"))
}

/// Creates an anonymous temporary file in the directory of `output`.
pub fn unnamed(output: &Path) -> Result<File, Fatal> {
    tempfile::tempfile_in(directory(output)).map_err(|error| failed(output, &error))
}

/// Writes a database, followed by the hash that `etcdutl snapshot restore` expects at
/// the end of a saved snapshot. Returns the file's size in bytes.
pub fn write<E: ToMessage + From<io::Error>>(
    output: &Path,
    overwrite: bool,
    database: impl FnOnce(BufWriter<&File>) -> Result<(), E>,
) -> Result<u64, Fatal> {
    let written = || {
        let partial = NamedTempFile::with_prefix_in(".etcd-syncer-", directory(output))?;
        let mut file = partial.as_file();
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        database(out)?;
        let database = DbFile::of(file.try_clone()?)?;
        file.write_all(
            &snapshot::hash(&database, database.size())
                .map_err(|error| io::Error::other(error.to_message()))?,
        )?;
        file.sync_all()?;
        let persisted =
            if overwrite { partial.persist(output) } else { partial.persist_noclobber(output) };
        let file = persisted.map_err(|error| error.error)?;
        File::open(directory(output))?.sync_all()?;
        Ok::<_, E>(file.metadata()?.len())
    };
    written().map_err(|error| failed(output, &error))
}

pub fn failed(output: &Path, error: &impl ToMessage) -> Fatal {
    fatal![Cause::Failed, format!("cannot write {}: ", output.display()), error]
}

pub fn directory(output: &Path) -> &Path {
    let directory = output.parent().filter(|directory| !directory.as_os_str().is_empty());
    directory.unwrap_or(Path::new("."))
}
