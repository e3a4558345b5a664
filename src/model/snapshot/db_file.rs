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
    Compressed {
        path: PathBuf,
        packing: Packing,
    },
    #[error(transparent)]
    Other(#[from] Message),
}

const MEMBER_DATABASE: &str = "member/snap/db";

impl ToMessage for FileError {
    fn to_message(&self) -> Message {
        match self {
            Self::Compressed { path, packing } => message![
                format!("{} is packed with {packing}", path.display()),
                hint = "unpack it with {packing}, and pass the result"
            ]
            .with_id("database-compressed"),
            Self::Other(why) => why.clone(),
        }
    }
}

impl DbFile {
    /// Takes a shared lock on a file from a data directory. bbolt needs an exclusive lock, so this
    /// detects a running etcd and keeps one from starting. A saved snapshot needs no lock.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        let shown = path.display();
        let failed = |why: io::Error| message!["cannot open {shown}: {why}"];
        // Opening a named pipe would wait for a writer.
        let metadata = path.metadata().map_err(failed)?;
        let database = path.join(MEMBER_DATABASE);
        if database.is_file() {
            let hint = format!("pass its database, {}", database.display());
            return Err(message!["{shown} is a data directory", hint = hint].into());
        }
        if !metadata.is_file() {
            return Err(message!["{shown} is not a regular file"].into());
        }
        let file = File::open(path).map_err(failed)?;
        if let Some(packing) = packing(&file).map_err(failed)? {
            let path = path.to_owned();
            return Err(FileError::Compressed { path, packing });
        }
        if !matches!(FileForm::of(metadata.len()), Ok(FileForm::Saved)) {
            file.try_lock_shared().map_err(|error| match error {
                TryLockError::WouldBlock => message![
                    "{shown} is in use by a running etcd",
                    hint = "use `etcdctl snapshot save`, or stop that member",
                    hint = "history, show and undo also read a copy of this file"
                ]
                .with_id("database-in-use"),
                TryLockError::Error(why) => {
                    message!["cannot lock {shown} against writes by etcd: {why}"]
                }
            })?;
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

    /// The clone shares the file's lock.
    pub fn clone_file(&self) -> io::Result<File> {
        self.file.try_clone()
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
