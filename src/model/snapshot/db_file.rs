//! Opens and locks a database file on disk. This is the only file of the snapshot module that
//! touches the file system.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use etcd_syncer_base::text::{Message, ToMessage, message};

use super::bbolt::PageSource;
use super::hash_trailer::FileForm;
use super::packing::Packing;

/// A database file, opened read-only, that no etcd is writing to.
#[derive(Debug)]
pub struct DbFile {
    file: File,
    size: u64,
    /// `None` for a private file, which may have no name.
    path: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum FileError {
    Open { path: PathBuf, why: io::Error },
    NoFile(PathBuf),
    Compressed { path: PathBuf, packing: Packing },
    InUse(PathBuf),
    Lock { path: PathBuf, why: io::Error },
}

const MEMBER_DATABASE: &str = "member/snap/db";

impl ToMessage for FileError {
    fn to_message(&self) -> Message {
        match self {
            Self::Open { path, why } => message![format!("cannot open {}: {why}", path.display())],
            Self::NoFile(path) if path.join(MEMBER_DATABASE).is_file() => message![
                format!("{} is a data directory", path.display()),
                hint = format!("pass its database, {}", path.join(MEMBER_DATABASE).display())
            ],
            Self::NoFile(path) => message![format!("{} is not a regular file", path.display())],
            Self::Compressed { path, packing } => message![
                format!("{} is packed with {}", path.display(), packing.name()),
                hint = format!("unpack it with {}, and pass the result", packing.name())
            ]
            .with_id("database-compressed"),
            Self::InUse(path) => message![
                format!("{} is in use by a running etcd", path.display()),
                hint = "use `etcdctl snapshot save`, or stop that member"
            ]
            .with_id("database-in-use"),
            Self::Lock { path, why } => {
                message![format!("cannot lock {} against writes by etcd: {why}", path.display())]
            }
        }
    }
}

impl DbFile {
    /// Takes a shared lock on a file from a data directory. bbolt needs an exclusive lock, so this
    /// detects a running etcd and keeps one from starting. A saved snapshot needs no lock.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        let failed = |why| FileError::Open { path: path.to_owned(), why };
        // Opening a named pipe would wait for a writer.
        let metadata = path.metadata().map_err(failed)?;
        if !metadata.is_file() {
            return Err(FileError::NoFile(path.to_owned()));
        }
        let file = File::open(path).map_err(failed)?;
        if let Some(packing) = packing(&file).map_err(failed)? {
            let path = path.to_owned();
            return Err(FileError::Compressed { path, packing });
        }
        if !matches!(FileForm::of(metadata.len()), Ok(FileForm::Saved)) {
            match file.try_lock_shared() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Err(FileError::InUse(path.to_owned())),
                Err(TryLockError::Error(why)) => {
                    return Err(FileError::Lock { path: path.to_owned(), why });
                }
            }
        }
        // Read the size again: an etcd may have grown the file and exited just before the lock.
        Ok(Self { path: Some(path.to_owned()), ..Self::of(file).map_err(failed)? })
    }

    /// For a file that is private to this process, and so needs no lock.
    pub fn of(file: File) -> io::Result<Self> {
        let size = file.metadata()?.len();
        Ok(Self { file, size, path: None })
    }

    /// A path that opens the file again. That of a private file is valid only in this process, and
    /// only while `self` exists.
    pub fn reopen_path(&self) -> PathBuf {
        self.path.clone().unwrap_or_else(|| format!("/dev/fd/{}", self.file.as_raw_fd()).into())
    }

    /// The file keeps its lock.
    pub fn into_file(self) -> File {
        self.file
    }
}

fn packing(file: &File) -> io::Result<Option<Packing>> {
    let mut start = [0; Packing::START_BYTES];
    let bytes = file.read_at(&mut start, 0)?;
    Ok(Packing::of(&start[..bytes]))
}

impl PageSource for DbFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}
