//! Finds and opens WAL files on disk. This is the only file of the WAL module that does IO.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use super::error::WalError;
use super::legacy_capture::{LegacyCaptureReader, MAGIC};
use super::segment_name::SegmentName;
use super::segments::{Segment, Segments};
use crate::text::message;

/// A directory of WAL files, or a single file that etcd-syncer release 61993ad captured.
#[derive(Clone, Debug)]
pub struct Directory {
    path: PathBuf,
    /// Files with a lower sequence number are ignored.
    first_sequence: u64,
}

/// A large buffer suits files that are read sequentially, and few at a time.
const BUFFER_BYTES: usize = 1 << 18;

/// Finds the WAL at `path`, which may be a member's data directory, its `member` subdirectory, the
/// WAL directory itself, or a capture file of an older etcd-syncer release.
pub fn locate(path: &Path) -> Result<Directory, WalError> {
    let candidates = [path.join("member/wal"), path.join("wal"), path.to_owned()];
    let found = candidates.into_iter().map(Directory::new).find(|directory| {
        let names = directory.names();
        names.is_ok_and(|names| !names.is_empty())
    });
    found.ok_or_else(|| WalError::NoFiles { path: path.display().to_string() })
}

impl Directory {
    pub fn new(path: PathBuf) -> Self {
        Self { path, first_sequence: 0 }
    }

    /// Restricts the log to its last file.
    pub fn last_file(mut self) -> Result<Self, WalError> {
        let sequences = self.names()?.into_iter().map(|name| name.sequence);
        self.first_sequence = sequences.max().unwrap_or(0);
        Ok(self)
    }
}

impl Segments for Directory {
    type Reader = Box<dyn Read + Send + Sync>;

    fn names(&self) -> Result<Vec<SegmentName>, WalError> {
        let failed = |why: io::Error| message!["list ", self.location(), ": {why}"];
        if is_legacy_capture(&self.path) {
            return Ok(vec![SegmentName { sequence: 0, index: 0 }]);
        }
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            names.extend(name.to_str().and_then(SegmentName::parse));
        }
        names.retain(|name| name.sequence >= self.first_sequence);
        Ok(names)
    }

    fn open(&self, name: SegmentName) -> io::Result<Segment<Self::Reader>> {
        let open = |path: &Path| {
            let file = open_regular(path)?;
            let length = file.metadata()?.len();
            Ok::<_, io::Error>((BufReader::with_capacity(BUFFER_BYTES, file), length))
        };
        if is_legacy_capture(&self.path) {
            let (file, _) = open(&self.path)?;
            return Ok(Segment {
                // The length after conversion is unknown, so the reader signals the end.
                length: u64::MAX,
                reader: Box::new(LegacyCaptureReader::new(file)),
            });
        }
        let (file, length) = open(&self.path.join(name.to_string()))?;
        Ok(Segment { length, reader: Box::new(file) })
    }

    fn location(&self) -> String {
        self.path.display().to_string()
    }
}

/// Opening a named pipe would wait for a writer, and a device may never end.
fn open_regular(path: &Path) -> io::Result<File> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    File::open(path)
}

fn is_legacy_capture(path: &Path) -> bool {
    let mut magic = [0; MAGIC.len()];
    let read = open_regular(path).and_then(|mut file| file.read_exact(&mut magic));
    read.is_ok() && magic == MAGIC
}
