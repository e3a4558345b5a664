//! Reads the `member/snap` directory of an etcd data directory: the `.snap` files and the database.
//! IO.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::snapshot::{self, DbFile, RaftPosition};

use super::snap_file::{SnapFile, SnapName};

/// The `snap` directory of a data directory.
#[derive(Clone, Debug)]
pub(super) struct SnapDir {
    path: PathBuf,
    /// Newest first.
    names: Vec<SnapName>,
}

/// A `.snap` file contains the members, and the keys of the v2 API if that was used.
const SNAP_BYTES_MAX: u64 = 256 << 20;

impl SnapDir {
    /// Lists the snapshots of a data directory. A missing `snap` directory counts as empty.
    pub(super) fn of(data_dir: &Path) -> Result<Self, Fatal> {
        let nested = data_dir.join("member/snap");
        let path = if nested.is_dir() { nested } else { data_dir.join("snap") };
        let mut names = Vec::new();
        if path.is_dir() {
            let listed = std::fs::read_dir(&path).map_err(|error| io("list", &path, error))?;
            for entry in listed {
                let name = entry.map_err(|error| io("list", &path, error))?.file_name();
                names.extend(name.to_str().and_then(SnapName::parse));
            }
        }
        names.sort_unstable_by(|a, b| b.cmp(a));
        Ok(Self { path, names })
    }

    /// The snapshots, newest first.
    pub(super) fn names(&self) -> impl Iterator<Item = SnapName> {
        self.names.iter().copied()
    }

    /// Returns `None` if the file is too large or malformed.
    pub(super) fn read(&self, name: SnapName) -> Result<Option<SnapFile>, Fatal> {
        let path = self.path.join(name.to_string());
        let file = File::open(&path).map_err(|error| io("open", &path, error))?;
        let mut bytes = Vec::new();
        let read = file.take(SNAP_BYTES_MAX + 1).read_to_end(&mut bytes);
        read.map_err(|error| io("read", &path, error))?;
        if bytes.len() as u64 > SNAP_BYTES_MAX {
            return Ok(None);
        }
        Ok(SnapFile::decode(name, Bytes::from(bytes)).ok())
    }

    /// Returns `None` if there is no database: the log alone may be enough.
    ///
    /// A member that was killed between receiving and applying a snapshot has a second, newer
    /// database.
    ///
    /// # Source
    /// etcd `server/storage/backend.go`, `RecoverSnapshotBackend`.
    pub(super) fn database(&self, start: RaftIndex) -> Result<Option<MemberDatabase>, Fatal> {
        let Some(database) = open_database(&self.path.join("db"))? else {
            return Ok(None);
        };
        if database.position.index >= start {
            return Ok(Some(database));
        }
        let received = self.path.join(format!("{:016x}.snap.db", start.0));
        Ok(Some(open_database(&received)?.unwrap_or(database)))
    }
}

/// A member's database. The file is locked, so etcd cannot open it while this value exists.
#[derive(Debug)]
pub struct MemberDatabase {
    pub path: PathBuf,
    pub file: DbFile,
    pub position: RaftPosition,
}

fn open_database(path: &Path) -> Result<Option<MemberDatabase>, Fatal> {
    match path.try_exists() {
        Ok(true) => {}
        Ok(false) => return Ok(None),
        // The captured log of an older etcd-syncer release is a file, not a directory.
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(None),
        Err(error) => return Err(io("find", path, error)),
    }
    let file = DbFile::open(path).map_err(|error| Fatal::new(Cause::DataDir, error))?;
    let position = snapshot::position(&file)
        .map_err(|error| fatal![Cause::Failed, format!("{}: ", path.display()), error])?;
    let path = path.to_owned();
    Ok(Some(MemberDatabase { path, file, position }))
}

fn io(what: &str, path: &Path, source: std::io::Error) -> Fatal {
    fatal![Cause::Failed, format!("cannot {what} {}: ", path.display()), source]
}
