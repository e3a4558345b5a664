//! Keeps new files private, and keeps an instance that root has started by hand from locking the
//! service out of them. IO.
//!
//! The service's user is the owner of `--data-dir`. Whatever root creates in a directory of that
//! user is given to that user.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use etcd_syncer_base::text::{Message, message};
use parking_lot::Mutex;
use rustix::fs::Mode;
use rustix::process::umask;

/// The umask with which the process was started.
static INHERITED_UMASK: OnceLock<Mode> = OnceLock::new();

/// The files that are being written, and have yet to be given to the service's user.
static PENDING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Set only if this process runs as root, and the service as another user.
static SERVICE_USER: OnceLock<u32> = OnceLock::new();

/// The remedy for [`io::ErrorKind::ReadOnlyFilesystem`]. The shipped unit causes that error in a
/// directory that is writable in the operator's shell.
pub const READ_ONLY_HINT: &str = "under systemd, add the directory to the unit's ReadWritePaths, \
    and restart the service. Otherwise, mount the file system read-write";

/// Makes every file and directory that this process or its children create private to its owner.
pub fn keep_new_files_private() {
    INHERITED_UMASK.get_or_init(|| umask(Mode::RWXG | Mode::RWXO));
}

/// Undoes [`keep_new_files_private`]. It is async-signal-safe, so a forked child may call it.
pub fn restore_umask() {
    if let Some(inherited) = INHERITED_UMASK.get() {
        umask(*inherited);
    }
}

/// Describes a failed write, with the remedy if the file system is read-only.
pub fn write_error(error: &io::Error) -> Message {
    let message = message!["{error}"];
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return message.with_hint(READ_ONLY_HINT);
    }
    message
}

const SEARCH: u32 = 0o1;
const WRITE: u32 = 0o2;
const READ: u32 = 0o4;

#[derive(Clone, Copy, Debug)]
pub struct ServiceUser {
    pub uid: u32,
    gid: u32,
}

impl ServiceUser {
    /// `None` unless this process runs as root, and another user owns `data_dir`.
    pub fn of(data_dir: &Path) -> io::Result<Option<Self>> {
        if !rustix::process::geteuid().is_root() || !data_dir.try_exists()? {
            return Ok(None);
        }
        let metadata = data_dir.metadata()?;
        Ok((metadata.uid() != 0).then_some(Self { uid: metadata.uid(), gid: metadata.gid() }))
    }

    /// The directory whose mode keeps this user from creating `directory`, or files in it. An ACL
    /// or a further group may grant the access nevertheless.
    pub fn denied_by(self, directory: &Path) -> io::Result<Option<PathBuf>> {
        let existing = directory.ancestors().find(|path| path.exists());
        self.first_denial(existing.unwrap_or(directory), WRITE | SEARCH)
    }

    /// The file or directory whose mode keeps this user from reading `file`.
    pub fn reading_denied_by(self, file: &Path) -> io::Result<Option<PathBuf>> {
        self.first_denial(file, READ)
    }

    fn first_denial(self, target: &Path, mut needed: u32) -> io::Result<Option<PathBuf>> {
        for path in target.canonicalize()?.ancestors() {
            let metadata = path.metadata()?;
            let granted = if metadata.uid() == self.uid {
                metadata.mode() >> 6
            } else if metadata.gid() == self.gid {
                metadata.mode() >> 3
            } else {
                metadata.mode()
            };
            if granted & needed != needed {
                return Ok(Some(path.to_owned()));
            }
            needed = SEARCH;
        }
        Ok(None)
    }
}

pub fn find_service_user(data_dir: &Path) -> io::Result<()> {
    if let Some(user) = ServiceUser::of(data_dir)? {
        SERVICE_USER.get_or_init(|| user.uid);
    }
    Ok(())
}

/// Gives a new file or directory to the service's user, if that user owns its parent.
pub fn hand_over(path: &Path) -> io::Result<()> {
    let Some(user) = SERVICE_USER.get().copied() else {
        return Ok(());
    };
    PENDING.lock().remove(path);
    let parent = path.with_file_name(".").metadata()?;
    if parent.uid() != user || path.symlink_metadata()?.uid() == user {
        return Ok(());
    }
    match lchown(path, Some(user), Some(parent.gid())) {
        // In a container, root may lack the capability. It is then the service's user itself.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        changed => changed,
    }
}

/// Announces a file whose write may outlive its task, so that a shutdown still hands it over.
pub fn expect_file(path: &Path) {
    if SERVICE_USER.get().is_some() {
        PENDING.lock().insert(path.to_owned());
    }
}

/// Hands over the files of the writes that a shutdown has interrupted.
pub fn hand_over_pending() -> io::Result<()> {
    let paths = std::mem::take(&mut *PENDING.lock());
    for path in paths.iter().flat_map(|path| names_during_write(path)) {
        match hand_over(&path) {
            // The write has not begun, or has renamed the file just now.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            handed_over => handed_over?,
        }
    }
    Ok(())
}

/// The names that a file has in turn. object_store writes it as `NAME#NUMBER`, with the first
/// unused number.
fn names_during_write(path: &Path) -> impl Iterator<Item = PathBuf> {
    let partial = (1_u32..).map(move |number| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!("#{number}"));
        PathBuf::from(name)
    });
    partial.take_while(|name| name.exists()).chain([path.to_owned()])
}

/// Creates a directory and its missing parents, which only their owner can read.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    std::fs::create_dir_all(path)?;
    missing.into_iter().rev().try_for_each(hand_over)
}

pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces a file in one step, so that no reader sees a part of it. Does not sync, so a power loss
/// may leave the earlier content or an empty file.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let partial = path.with_extension("new");
    std::fs::write(&partial, content)?;
    hand_over(&partial)?;
    std::fs::rename(partial, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_write_is_found_under_its_partial_name() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second, complete] =
            ["note#1", "note#2", "note"].map(|name| directory.path().join(name));
        for path in [&first, &second, &directory.path().join("other#1")] {
            std::fs::write(path, "").unwrap();
        }
        let found = Vec::from_iter(names_during_write(&complete));
        assert_eq!(found, [first, second, complete]);
    }
}
