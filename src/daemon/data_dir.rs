//! Locks `--data-dir` for the life of the process, and keeps the instance id in the lock file.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_net::service_files;

/// The file lock is released when this value is dropped or the process dies.
#[derive(Debug)]
pub(super) struct DataDir {
    lock: File,
    /// The same for every process that uses this directory, and random otherwise.
    pub(super) instance_id: u64,
}

impl DataDir {
    /// Creates the directory if necessary, and locks it.
    ///
    /// # Errors
    /// With [`Cause::DataDir`] if the directory is unusable or another process has locked it.
    pub(super) fn lock(path: &Path) -> Result<Self, Fatal> {
        let failed = |what: &str, error: &std::io::Error| {
            let why = service_files::write_error(error);
            fatal![Cause::DataDir, format!("--data-dir {}: {what}: ", path.display()), why]
        };
        std::fs::create_dir_all(path)
            .map_err(|error| failed("cannot create the directory", &error))?;
        let file = OpenOptions::new().read(true).append(true).create(true).open(path.join("lock"));
        let mut file = file.map_err(|error| failed("cannot open the lock file", &error))?;
        service_files::find_service_user(path)
            .and_then(|()| service_files::hand_over(&path.join("lock")))
            .map_err(|error| failed("cannot set the lock file's owner", &error))?;
        match file.try_lock() {
            Ok(()) => {
                let instance_id = read_instance_id(&mut file)
                    .map_err(|error| failed("cannot use the lock file", &error))?;
                Ok(Self { lock: file, instance_id })
            }
            Err(TryLockError::WouldBlock) => Err(fatal![
                Cause::DataDir,
                format!(
                    "--data-dir {}: another etcd-syncer instance uses this directory",
                    path.display()
                ),
                hint = "stop that instance, or specify another directory"
            ]
            .with_id("data-dir-in-use")),
            Err(TryLockError::Error(error)) => Err(failed("lock", &error)),
        }
    }

    /// Records in the file's modification time whether this process holds the stream's lock.
    pub(super) fn record_lock_held(&self, is_held: bool) {
        let time = if is_held { SystemTime::now() } else { SystemTime::UNIX_EPOCH };
        if let Err(error) = self.lock.set_modified(time) {
            tracing::debug!(
                %error,
                "cannot record the lock in --data-dir: a restart will wait for the lock to expire"
            );
        }
    }

    /// How long ago a process in this directory last held the stream's lock.
    pub(super) fn lock_held_ago(&self) -> Option<Duration> {
        self.lock.metadata().ok()?.modified().ok()?.elapsed().ok()
    }
}

/// Reads the instance id from the file, or generates and stores one.
fn read_instance_id(file: &mut File) -> std::io::Result<u64> {
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    match u64::from_str_radix(&text, 16) {
        Ok(instance_id) if text.len() == 16 => Ok(instance_id),
        Ok(_) | Err(_) => {
            let instance_id = fastrand::u64(..);
            file.set_len(0)?;
            write!(file, "{instance_id:016x}")?;
            // A new instance has never held the lock.
            file.set_modified(SystemTime::UNIX_EPOCH)?;
            Ok(instance_id)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_process_locks_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a/b");
        let held = DataDir::lock(&path).unwrap();
        let error = DataDir::lock(&path).unwrap_err();
        assert_eq!(error.cause, Cause::DataDir);
        let instance_id = held.instance_id;
        drop(held);
        assert_eq!(DataDir::lock(&path).unwrap().instance_id, instance_id);
        std::fs::write(path.join("lock"), "half").unwrap();
        assert_ne!(DataDir::lock(&path).unwrap().instance_id, instance_id);
        let file = directory.path().join("file");
        File::create(&file).unwrap();
        assert_eq!(DataDir::lock(&file).unwrap_err().cause, Cause::DataDir);
    }
}
