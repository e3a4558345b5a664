//! A temporary copy of a cluster's database. It contains every value and password hash, so the file
//! has no name, and the system deletes it however the command ends.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct TemporaryDatabase {
    file: File,
    path: PathBuf,
}

impl TemporaryDatabase {
    /// Creates an empty file on the file system of `directory`.
    pub fn create_in(directory: &Path) -> io::Result<Self> {
        let file = tempfile::tempfile_in(directory)?;
        let path = PathBuf::from(format!("/dev/fd/{}", file.as_raw_fd()));
        Ok(Self { file, path })
    }

    pub fn as_file(&self) -> &File {
        &self.file
    }

    /// A path that is valid only in this process.
    pub fn path(&self) -> &Path {
        &self.path
    }
}
