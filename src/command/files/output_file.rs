//! Writes the output file of `seed` or `restore` atomically, readable only by its owner.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::ToMessage;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, DbFile};

use super::partial_file::{PartialFile, directory};

const BUFFER_BYTES: usize = 1 << 20;

/// Fails if `output` exists, unless it is a regular file and `overwrite` is set.
pub fn check(output: &Path, overwrite: bool) -> Result<(), Fatal> {
    if !is_replaceable(output) {
        return Err(fatal![
            Cause::Usage,
            format!("{} is not a regular file", output.display()),
            hint = "specify the name of a new file: a database cannot be written to a device, a \
                    pipe or standard output"
        ]
        .with_id("output-not-a-file"));
    }
    if !overwrite && output.symlink_metadata().is_ok() {
        return Err(fatal![
            Cause::Usage,
            format!("{} already exists", output.display()),
            hint = "specify another file, or overwrite it with --force"
        ]);
    }
    Ok(())
}

/// `/dev/stdout` is a link into `/proc`, which leads to a regular file if the output is redirected.
fn is_replaceable(output: &Path) -> bool {
    let is_special = output.metadata().is_ok_and(|metadata| !metadata.is_file());
    let is_descriptor = output.read_link().is_ok_and(|target| target.starts_with("/proc"));
    output != Path::new("-") && !is_special && !is_descriptor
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
        let partial = PartialFile::create(output)?;
        let mut file = partial.as_file();
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        database(out)?;
        let database = DbFile::of(file.try_clone()?)?;
        file.write_all(
            &snapshot::hash(&database, database.size())
                .map_err(|error| io::Error::other(error.to_message()))?,
        )?;
        let bytes = file.metadata()?.len();
        partial.persist(overwrite)?;
        Ok::<_, E>(bytes)
    };
    written().map_err(|error| failed(output, &error))
}

pub fn failed(output: &Path, error: &impl ToMessage) -> Fatal {
    fatal![Cause::Failed, format!("cannot write {}: ", output.display()), error]
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_a_regular_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let file = File::create(path("file")).unwrap();
        UnixListener::bind(path("socket")).unwrap();
        symlink(path("file"), path("link-to-file")).unwrap();
        symlink(path("socket"), path("link-to-socket")).unwrap();
        let descriptor = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
        symlink(descriptor, path("stdout")).unwrap();

        for name in ["new", "file", "link-to-file"] {
            assert!(check(&path(name), true).is_ok(), "{name}");
        }
        let refused = ["socket", "link-to-socket", "stdout", "."].map(path);
        for output in refused.into_iter().chain(["-".into()]) {
            for overwrite in [false, true] {
                let error = check(&output, overwrite).unwrap_err();
                assert_eq!(error.message.id(), Some("output-not-a-file"), "{output:?}");
            }
        }
    }
}
