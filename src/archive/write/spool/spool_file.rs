//! The name and the content of one spool file, and its conversion into a segment. IO.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::VersionRange;
use etcd_syncer_model::pipeline::entry::{self, Committed, Op};
use etcd_syncer_model::pipeline::resolve::may_change_data;
use itertools::Itertools as _;
use prost::Message as _;

use crate::encoding::{Encoder, StoredSegment};
use crate::object::{Segment, Timeline, parse_versions};
use crate::segment;

/// The timeline and the etcd versions that all records of a file share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordOrigin {
    pub(crate) timeline: Timeline,
    /// The etcd versions that may have applied the entries. `None` for a watch.
    pub(crate) versions: Option<VersionRange>,
}

#[derive(Clone, Debug)]
pub(super) struct SpoolFile {
    pub(super) number: u64,
    pub(super) origin: RecordOrigin,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

/// The writes of a timeline that wait for their upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpooledWrites {
    pub timeline: Timeline,
    /// The last entry or revision that counts as a write.
    pub last: RaftIndex,
    /// The arrival of the last record in that write's file.
    pub time: Timestamp,
}

/// Selects the entries that count as writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// Only changes of data count. This suits a standby, which has its own members.
    Data,
    /// Changes of membership count too. This suits a restore, which prints its commands for the
    /// archived members.
    DataAndMembership,
}

impl Counted {
    fn includes(self, op: &Op) -> bool {
        may_change_data(op) || self == Self::DataAndMembership && matches!(op, Op::ConfChange(_))
    }
}

/// Returns the index of the last entry that counts as a write. An entry that cannot be decoded
/// counts too.
fn last_write(records: &[Bytes], counted: Counted) -> io::Result<Option<RaftIndex>> {
    let is_harmless = |committed: &Committed| {
        entry::decode(committed).is_ok_and(|entry| !counted.includes(&entry.op))
    };
    for record in records.iter().rev() {
        let entries = Record::decode(record.clone())?.entries;
        let mut entries = entries.into_iter().map(Committed::from);
        if let Some(write) = entries.rfind(|committed| !is_harmless(committed)) {
            return Ok(Some(write.index));
        }
    }
    Ok(None)
}

/// Removes the intact frames from `rest`, and returns their encoded records.
fn take_records(rest: &mut Bytes) -> Vec<Bytes> {
    std::iter::from_fn(|| segment::take_frame(rest)).collect()
}

impl SpoolFile {
    pub(super) fn new(directory: &Path, number: u64, origin: RecordOrigin) -> Self {
        let versions = origin.versions.map(|range| format!("_{}_{}", range.lowest, range.highest));
        let name = format!("{number}_{}{}", origin.timeline, versions.unwrap_or_default());
        let path = directory.join(name);
        Self { number, origin, path, bytes: 0 }
    }

    /// Returns the spool files in the directory, the oldest first.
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
        let origin = RecordOrigin {
            timeline: Timeline::parse(timeline).ok()?,
            versions: parse_versions(versions)?,
        };
        Some(Self { number: number.parse().ok()?, origin, path, bytes })
    }

    fn segment_of(&self, records: &[Bytes]) -> io::Result<Option<Segment>> {
        let Some((first, last)) = records.first().zip(records.last()) else {
            return Ok(None);
        };
        let last = Record::decode(last.clone())?;
        Ok(Some(Segment {
            after: RaftIndex(Record::decode(first.clone())?.after),
            time: Timestamp(last.time),
            last: RaftIndex(segment::last_index(&last)),
            versions: self.origin.versions,
        }))
    }

    /// Returns the file's last write, if it has any. `has_base` is true if the file's watch has a
    /// spooled base. The writes in that base then count too.
    pub(super) fn writes(
        &self,
        has_base: bool,
        counted: Counted,
    ) -> io::Result<Option<SpooledWrites>> {
        let records = take_records(&mut fs::read(&self.path)?.into());
        let Some(segment) = self.segment_of(&records)? else {
            return Ok(None);
        };
        let timeline = self.origin.timeline;
        let written = if timeline.is_watch() {
            (segment.last > segment.after).then_some(segment.last)
        } else {
            last_write(&records, counted)?
        };
        let last = written.or(has_base.then_some(segment.after));
        Ok(last.map(|last| SpooledWrites { timeline, last, time: segment.time }))
    }

    /// Encodes the file's intact records as a segment, or returns `None` if there are none. A torn
    /// record, which a crash can leave at the end, is discarded.
    pub(super) fn to_segment(&self, encoder: &Encoder) -> io::Result<Option<StoredSegment>> {
        let all = Bytes::from(fs::read(&self.path)?);
        let mut rest = all.clone();
        let records = take_records(&mut rest);
        if !rest.is_empty() {
            let file = self.path.display();
            let bytes = rest.len();
            tracing::warn!(%file, bytes, "discarding the invalid end of a spool file");
        }
        let Some(content) = self.segment_of(&records)? else {
            return Ok(None);
        };
        let frames = &all[..all.len() - rest.len()];
        encoder.encode_segment(self.origin.timeline, content, frames).map(Some)
    }
}
