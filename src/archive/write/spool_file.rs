//! One file of the spool, which becomes one segment. IO.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use itertools::Itertools as _;
use prost::Message as _;

use crate::archive::object::{Object, Segment, Timeline};
use crate::archive::segment;
use crate::archive::time::Timestamp;
use crate::etcd::ids::RaftIndex;
use crate::etcd::pb::archivepb::Record;
use crate::etcd::version::Version;
use crate::pipeline::VersionRange;

/// What all records of a file have in common.
pub(super) type Origin = (Timeline, VersionRange);

#[derive(Clone, Debug)]
pub(super) struct SpoolFile {
    pub(super) number: u64,
    pub(super) origin: Origin,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

impl SpoolFile {
    pub(super) fn new(directory: &Path, number: u64, origin: Origin) -> Self {
        let (timeline, VersionRange { lowest, highest }) = origin;
        let path = directory.join(format!("{number}_{timeline}_{lowest}_{highest}"));
        Self {
            number,
            origin,
            path,
            bytes: 0,
        }
    }

    /// The files of earlier processes, oldest first.
    pub(super) fn find_all(directory: &Path) -> io::Result<Vec<Self>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            files.extend(Self::parse(entry.path(), entry.metadata()?.len()));
        }
        files.sort_by_key(|it| it.number);
        Ok(files)
    }

    fn parse(path: PathBuf, bytes: u64) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let (number, timeline, lowest, highest) = name.split('_').collect_tuple()?;
        let (lowest, highest) = (Version::parse(lowest)?, Version::parse(highest)?);
        let origin = (
            Timeline::parse(timeline).ok()?,
            VersionRange { lowest, highest },
        );
        Some(Self {
            number: number.parse().ok()?,
            origin,
            path,
            bytes,
        })
    }

    /// The segment with the file's intact records, if there are any. A crash can leave a torn one.
    pub(super) fn seal(&self) -> io::Result<Option<(Object<Segment>, Bytes)>> {
        let all = Bytes::from(fs::read(&self.path)?);
        let mut rest = all.clone();
        let mut frames = std::iter::from_fn(|| segment::take_frame(&mut rest));
        let (first, last) = (frames.next(), frames.last());
        if !rest.is_empty() {
            let (file, bytes) = (self.path.display(), rest.len());
            tracing::warn!(%file, bytes, "discarding the invalid end of a spool file");
        }
        let Some(first) = first else {
            return Ok(None);
        };
        let last = Record::decode(last.unwrap_or_else(|| first.clone()))?;
        let content = Segment {
            after: RaftIndex(Record::decode(first)?.after),
            time: Timestamp(last.time),
            last: RaftIndex(last.last()),
            versions: self.origin.1,
        };
        let stored = segment::compress(&all[..all.len() - rest.len()])?;
        Ok(Some((
            Object::of(self.origin.0, content, &stored),
            stored.into(),
        )))
    }
}
