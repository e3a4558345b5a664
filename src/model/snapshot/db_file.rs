//! Opens and locks a database file on disk. This is the only file of the snapshot module that
//! touches the file system.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use etcd_syncer_base::text::{Message, ToMessage, message};

use super::bbolt::PageSource;
use super::hash_trailer::FileForm;

/// A database file, opened read-only, that no etcd is writing to.
#[derive(Debug)]
pub struct DbFile {
    file: File,
    size: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum FileError {
    Open { path: PathBuf, why: io::Error },
    NoFile(PathBuf),
    Compressed { path: PathBuf, program: &'static str },
    InUse(PathBuf),
    Lock { path: PathBuf, why: io::Error },
}

impl ToMessage for FileError {
    fn to_message(&self) -> Message {
        match self {
            Self::Open { path, why } => message![format!("cannot open {}: {why}", path.display())],
            Self::NoFile(path) => message![format!("{} is not a regular file", path.display())],
            Self::Compressed { path, program } => message![
                format!("{} is compressed with {program}", path.display()),
                hint = "decompress it with {program}, and pass the result"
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
        if let Some(program) = compressor(&file).map_err(failed)? {
            let path = path.to_owned();
            return Err(FileError::Compressed { path, program });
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
        Self::of(file).map_err(failed)
    }

    /// For a file that is private to this process, and so needs no lock.
    pub fn of(file: File) -> io::Result<Self> {
        let size = file.metadata()?.len();
        Ok(Self { file, size })
    }

    /// The file keeps its lock.
    pub fn into_file(self) -> File {
        self.file
    }
}

/// The program that has compressed the file, by its first bytes. A database starts with zeros.
fn compressor(file: &File) -> io::Result<Option<&'static str>> {
    const SIGNATURES: [(&str, &[u8]); 6] = [
        ("gzip", b"\x1f\x8b"),
        ("zstd", b"\x28\xb5\x2f\xfd"),
        ("lz4", b"\x04\x22\x4d\x18"),
        ("xz", b"\xfd7zXZ"),
        ("bzip2", b"BZh"),
        ("zip", b"PK\x03\x04"),
    ];
    let mut start = [0; 8];
    file.read_at(&mut start, 0)?;
    let mut signatures = SIGNATURES.into_iter();
    let found = signatures.find(|(_, signature)| start.starts_with(signature));
    Ok(found.map(|(program, _)| program))
}

impl PageSource for DbFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}
