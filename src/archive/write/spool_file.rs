//! One file of the spool, which becomes one segment. IO.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use itertools::Itertools as _;
use prost::Message as _;

use crate::archive::object::{Object, Segment, Timeline, parse_versions};
use crate::archive::segment;
use crate::archive::time::Timestamp;
use crate::etcd::ids::RaftIndex;
use crate::etcd::pb::archivepb::Record;
use crate::pipeline::VersionRange;
use crate::pipeline::entry::{self, Committed};
use crate::pipeline::resolve::may_change_data;

/// What all records of a file have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) timeline: Timeline,
    /// `None` for a watch.
    pub(super) versions: Option<VersionRange>,
}

#[derive(Clone, Debug)]
pub(super) struct SpoolFile {
    pub(super) number: u64,
    pub(super) origin: Origin,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

/// A segment in the form in which it is uploaded.
pub(super) struct StoredSegment {
    pub(super) segment: Object<Segment>,
    pub(super) content: Bytes,
}

impl StoredSegment {
    /// The last entry or revision that may change data. An unknown entry counts as such.
    pub(super) fn last_write(&self) -> io::Result<Option<RaftIndex>> {
        let Segment { after, last, .. } = self.segment.content;
        if self.segment.timeline.is_watch() {
            return Ok((last > after).then_some(last));
        }
        let is_harmless = |committed: &Committed| {
            entry::decode(committed).is_ok_and(|entry| !may_change_data(&entry.op))
        };
        Ok(segment::decode(&self.content)?
            .into_iter()
            .flat_map(|record| record.entries)
            .map(Committed::from)
            .rfind(|committed| !is_harmless(committed))
            .map(|committed| committed.index))
    }
}

impl SpoolFile {
    pub(super) fn new(directory: &Path, number: u64, origin: Origin) -> Self {
        let versions = origin
            .versions
            .map(|range| format!("_{}_{}", range.lowest, range.highest));
        let name = format!(
            "{number}_{}{}",
            origin.timeline,
            versions.unwrap_or_default()
        );
        let path = directory.join(name);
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
        files.sort_by_key(|file| file.number);
        Ok(files)
    }

    fn parse(path: PathBuf, bytes: u64) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let fields = name.split('_').collect_vec();
        let ([number, timeline], versions) = fields.split_first_chunk()?;
        let origin = Origin {
            timeline: Timeline::parse(timeline).ok()?,
            versions: parse_versions(versions)?,
        };
        Some(Self {
            number: number.parse().ok()?,
            origin,
            path,
            bytes,
        })
    }

    /// The segment with the file's intact records, if there are any. A crash can leave a torn one.
    pub(super) fn seal(&self) -> io::Result<Option<StoredSegment>> {
        let all = Bytes::from(fs::read(&self.path)?);
        let mut rest = all.clone();
        let mut frames = std::iter::from_fn(|| segment::take_frame(&mut rest));
        let first = frames.next();
        let last = frames.last();
        if !rest.is_empty() {
            let file = self.path.display();
            let bytes = rest.len();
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
            versions: self.origin.versions,
        };
        let stored = segment::compress(&all[..all.len() - rest.len()])?;
        Ok(Some(StoredSegment {
            segment: Object::of(self.origin.timeline, content, &stored),
            content: stored.into(),
        }))
    }
}
