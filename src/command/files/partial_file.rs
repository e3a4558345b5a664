//! A file that gets its name only when it is complete. It may contain every value and password
//! hash, so only its owner can read it, and the system deletes it if the command ends earlier.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::{Builder, TempPath};

#[derive(Debug)]
pub struct PartialFile {
    file: File,
    destination: PathBuf,
    /// Set on a file system without unnamed files, such as NFS. The name is visible and starts with
    /// that of the destination, because it remains if the process is killed.
    temporary_name: Option<TempPath>,
}

impl PartialFile {
    pub fn create(destination: &Path) -> io::Result<Self> {
        let Some(file) = open_unnamed(directory(destination)) else {
            return Self::with_temporary_name(destination);
        };
        Ok(Self { file, destination: destination.to_owned(), temporary_name: None })
    }

    fn with_temporary_name(destination: &Path) -> io::Result<Self> {
        let name = destination.file_name().unwrap_or_default();
        let mut builder = Builder::new();
        builder.prefix(name).suffix(".partial");
        let (file, path) = builder.tempfile_in(directory(destination))?.into_parts();
        Ok(Self { file, destination: destination.to_owned(), temporary_name: Some(path) })
    }

    pub fn as_file(&self) -> &File {
        &self.file
    }

    /// Makes the file durable under the name of its destination.
    pub fn persist(self, overwrite: bool) -> io::Result<()> {
        self.file.sync_all()?;
        let directory = directory(&self.destination);
        let temporary_name = match self.temporary_name {
            Some(name) => name,
            // A link cannot replace a file, but a rename can.
            None => Builder::new()
                .prefix("etcd-syncer-")
                .make_in(directory, |path| link(&self.file, path))?
                .into_temp_path(),
        };
        if overwrite {
            temporary_name.persist(&self.destination)?;
        } else {
            temporary_name.persist_noclobber(&self.destination)?;
        }
        File::open(directory)?.sync_all()
    }
}

/// The directory in which `output` is created.
pub fn directory(output: &Path) -> &Path {
    let directory = output.parent().filter(|directory| !directory.as_os_str().is_empty());
    directory.unwrap_or(Path::new("."))
}

/// `None` if such a file cannot be created, or could not be given a name later.
fn open_unnamed(directory: &Path) -> Option<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR).ok()?);
    descriptor_path(&file).exists().then_some(file)
}

fn link(file: &File, path: &Path) -> io::Result<()> {
    Ok(rustix::fs::linkat(CWD, descriptor_path(file), CWD, path, AtFlags::SYMLINK_FOLLOW)?)
}

fn descriptor_path(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn written(path: &Path, text: &str) -> PartialFile {
        let partial = PartialFile::create(path).unwrap();
        partial.as_file().write_all(text.as_bytes()).unwrap();
        partial
    }

    #[test]
    fn the_file_has_no_name_until_it_is_complete() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = directory.path().join("out.db");
        let files = || directory.path().read_dir().unwrap().count();
        let partial = written(&path, "first");
        assert_eq!(files(), 0);
        partial.persist(false).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);

        let refusal = written(&path, "second").persist(false).unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "first");
        written(&path, "third").persist(true).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "third");
        assert_eq!(files(), 1);
    }

    #[test]
    fn a_temporary_name_is_private_and_removed_afterwards() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("out.db");
        let files = || -> Vec<PathBuf> {
            directory.path().read_dir().unwrap().map(|entry| entry.unwrap().path()).collect()
        };
        let abandoned = PartialFile::with_temporary_name(&path).unwrap();
        let [temporary] = <[PathBuf; 1]>::try_from(files()).unwrap();
        let name = temporary.file_name().unwrap().to_str().unwrap();
        assert!(name.starts_with("out.db") && name.ends_with(".partial"), "{name}");
        assert_eq!(temporary.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        drop(abandoned);
        assert!(files().is_empty());

        let partial = PartialFile::with_temporary_name(&path).unwrap();
        partial.as_file().write_all(b"complete").unwrap();
        partial.persist(false).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "complete");
        assert_eq!(files(), [path]);
    }
}
