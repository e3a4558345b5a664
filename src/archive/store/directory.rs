//! The permissions and the cleaning up of an archive in a directory. IO.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use etcd_syncer_net::service_files;

/// No writer still works on a partial file of this age.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// object_store creates files by the umask, so their directory protects them from the start.
pub(super) fn prepare(file: &Path) -> io::Result<()> {
    file.parent()
        .map_or(Ok(()), service_files::create_private_directory)
}

pub(super) fn protect(file: &Path) -> io::Result<()> {
    fs::set_permissions(file, Permissions::from_mode(0o600))?;
    service_files::hand_over(file)
}

/// Creates nothing, because the service may run as another user than the command.
pub(super) fn check_is_writable(directory: &Path) -> io::Result<()> {
    let existing = directory.ancestors().find(|path| path.exists());
    tempfile::tempfile_in(existing.unwrap_or(directory)).map(drop)
}

/// A killed writer leaves a file `NAME#NUMBER`, which object_store does not list.
fn is_partial(name: &str) -> bool {
    name.contains(".lz4#") || name.contains(".age#")
}

pub(super) fn remove_partial_files(directory: &Path) -> io::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_partial_files(&entry.path())?;
        } else if is_partial(&entry.file_name().to_string_lossy())
            // A file that is being written may have been renamed by now.
            && let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified())
            && modified.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
