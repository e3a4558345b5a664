//! The permissions and the cleaning up of an archive in a directory. IO.

use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use etcd_syncer_net::service_files;

/// No writer still works on a partial file of this age.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

pub(super) fn prepare(file: &Path) -> io::Result<()> {
    service_files::expect_file(file);
    file.parent().map_or(Ok(()), service_files::create_private_directory)
}

/// Gives a new file to the service's user. A share such as an SMB mount has fixed modes, and
/// ignores the umask.
pub(super) fn protect(file: &Path) -> io::Result<()> {
    static WARNING: Once = Once::new();
    if file.metadata()?.mode() & 0o044 != 0 {
        WARNING.call_once(|| {
            tracing::warn!(
                event = "archive-modes-fixed",
                "the archive's file system lets other users read new files, so restrict them in \
                 the settings of its mount"
            );
        });
    }
    service_files::hand_over(file)
}

/// A killed writer leaves a file `NAME#NUMBER`, which object_store does not list.
fn is_partial(name: &str) -> bool {
    name.contains(".lz4#") || name.contains(".age#")
}

/// The names of the complete files that sort within `wanted`.
pub(super) fn names_in(directory: &Path, wanted: &Range<String>) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry?.file_name().into_string().ok();
        names.extend(name.filter(|name| wanted.contains(name) && !is_partial(name)));
    }
    Ok(names)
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
