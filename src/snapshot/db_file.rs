//! Opens and locks a database file on disk. This is the only file of the snapshot module that
//! touches the file system.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::bbolt::PageSource;
use super::hash_trailer::FileForm;
use crate::text::{Message, message};

/// A database file, opened read-only, that no etcd is writing to.
#[derive(Debug)]
pub struct DbFile {
    file: File,
    size: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot open {}", path.display())]
    Open {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is not a regular file", .0.display())]
    NoFile(PathBuf),
    #[error(
        "{} is in use by a running etcd; hint: use `etcdctl snapshot save`, or stop that member",
        .0.display()
    )]
    InUse(PathBuf),
    #[error("cannot lock {} against writes by etcd", path.display())]
    Lock {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl FileError {
    /// The error, followed by the operating system's.
    #[must_use]
    pub fn describe(&self) -> Message {
        match self {
            Self::Open { source, .. } | Self::Lock { source, .. } => message!["{self}: {source}"],
            Self::NoFile(_) => Message::plain(self),
            Self::InUse(_) => Message::plain(self).with_id("database-in-use"),
        }
    }
}

impl DbFile {
    /// Takes a shared lock on a file from a data directory. bbolt needs an exclusive lock, so this
    /// detects a running etcd and keeps one from starting. A saved snapshot needs no lock.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        let failed = |source| FileError::Open {
            path: path.to_owned(),
            source,
        };
        let file = File::open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        if !metadata.is_file() {
            return Err(FileError::NoFile(path.to_owned()));
        }
        if !matches!(FileForm::of(metadata.len()), Ok(FileForm::Saved)) {
            match file.try_lock_shared() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Err(FileError::InUse(path.to_owned())),
                Err(TryLockError::Error(source)) => {
                    return Err(FileError::Lock {
                        path: path.to_owned(),
                        source,
                    });
                }
            }
        }
        // Read the size again: an etcd may have grown the file and exited just before the lock.
        Self::of(file).map_err(failed)
    }

    /// For a file that is private to this process, and so needs no lock.
    pub fn of(file: File) -> io::Result<Self> {
        let size = file.metadata()?.len();
        Ok(Self { file, size })
    }
}

impl PageSource for DbFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}
