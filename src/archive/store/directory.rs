//! The permissions and the cleaning up of an archive in a directory. IO.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use etcd_syncer_net::service_files;

/// No writer still works on a partial file of this age.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// object_store creates files by the umask, so their directory protects them from the start.
pub(super) fn prepare(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), service_files::create_private_directory)
}

/// Makes a new file private to the service's user. A share such as an SMB mount has fixed modes
/// and refuses this, although the file is stored.
pub(super) fn protect(file: &Path) -> io::Result<()> {
    static WARNING: Once = Once::new();
    let refusals = [ErrorKind::PermissionDenied, ErrorKind::Unsupported];
    match fs::set_permissions(file, Permissions::from_mode(0o600)) {
        Err(error) if refusals.contains(&error.kind()) => WARNING.call_once(|| {
            tracing::warn!(
                event = "archive-modes-fixed",
                %error,
                "the archive's file system refuses chmod, so the settings of its mount decide \
                 who can read the archive"
            );
        }),
        changed => changed?,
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
