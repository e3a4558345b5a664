//! The folder of a process, locked while it runs.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::exit::{Exit, Fatal};

/// A locked folder; the lock goes with the value, and with the process however it ends.
#[derive(Debug)]
pub(super) struct DataDir {
    lock: File,
    replica: u64,
}

impl DataDir {
    /// Creates the folder if need be and locks it.
    ///
    /// # Errors
    /// With [`Exit::DataDir`] if it cannot be used or another process holds it.
    pub(super) fn lock(path: &Path) -> Result<Self, Fatal> {
        let failed = |what: &str, error: &std::io::Error| {
            Fatal::new(
                Exit::DataDir,
                format!("--data-dir {}: {what}: {error}", path.display()),
            )
        };
        std::fs::create_dir_all(path).map_err(|error| failed("create the folder", &error))?;
        let file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .open(path.join("lock"));
        let mut file = file.map_err(|error| failed("open lock", &error))?;
        match file.try_lock() {
            Ok(()) => {
                let replica = replica(&mut file).map_err(|error| failed("use lock", &error))?;
                Ok(Self {
                    lock: file,
                    replica,
                })
            }
            Err(TryLockError::WouldBlock) => Err(Fatal::new(
                Exit::DataDir,
                format!(
                    "--data-dir {}: another etcd-syncer uses this folder; stop it or name another \
                     folder",
                    path.display()
                ),
            )),
            Err(TryLockError::Error(error)) => Err(failed("lock", &error)),
        }
    }

    /// Records whether this process holds the stream's lock now, as the time of the file.
    pub(super) fn note_held(&self, is_held: bool) {
        let time = if is_held {
            SystemTime::now()
        } else {
            SystemTime::UNIX_EPOCH
        };
        if let Err(error) = self.lock.set_modified(time) {
            tracing::debug!(%error, "cannot note the lock: a restart will wait for it to expire");
        }
    }

    /// How long ago a process in this folder last held the stream's lock.
    pub(super) fn held_ago(&self) -> Option<Duration> {
        self.lock.metadata().ok()?.modified().ok()?.elapsed().ok()
    }

    /// A number that every process in this folder has, and none in another one.
    pub(super) fn replica(&self) -> u64 {
        self.replica
    }
}

/// A file for a copy of the primary. Its name is fixed, so killed processes leave at most one.
pub(super) fn copy_file(folder: &Path) -> std::io::Result<tempfile::NamedTempFile> {
    const NAME: &str = "primary.db";
    if folder.join(NAME).exists() {
        std::fs::remove_file(folder.join(NAME))?;
    }
    tempfile::Builder::new()
        .prefix(NAME)
        .rand_bytes(0)
        .tempfile_in(folder)
}

/// The number in the file; one that is drawn now if there is none.
fn replica(file: &mut File) -> std::io::Result<u64> {
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    match u64::from_str_radix(&text, 16) {
        Ok(replica) if text.len() == 16 => Ok(replica),
        Ok(_) | Err(_) => {
            let replica = fastrand::u64(..);
            file.set_len(0)?;
            write!(file, "{replica:016x}")?;
            // A new replica has never held the lock.
            file.set_modified(SystemTime::UNIX_EPOCH)?;
            Ok(replica)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/b");
        let held = DataDir::lock(&path).unwrap();
        let error = DataDir::lock(&path).unwrap_err();
        assert_eq!(error.exit, Exit::DataDir);
        let replica = held.replica();
        drop(held);
        assert_eq!(DataDir::lock(&path).unwrap().replica(), replica);
        std::fs::write(path.join("lock"), "half").unwrap();
        assert_ne!(DataDir::lock(&path).unwrap().replica(), replica);
        let file = folder.path().join("file");
        File::create(&file).unwrap();
        assert_eq!(DataDir::lock(&file).unwrap_err().exit, Exit::DataDir);
    }
}
