//! Writes the WAL files of a captured log, for the capture thread. IO.
//!
//! Each file starts with the position from which it continues. A new file therefore starts when the
//! instance starts, when the primary's etcd version changes, and after missing entries.
//!
//! Entries contain values and passwords, so only the owner may read the files. A file is synced
//! when it is full and at shutdown; syncing more often would slow down a standby on the same disk.

use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::path::Path;

use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::etcd::wal::{
    self, Directory, HardState, Metadata, SegmentName, Segments as _, Snapshot, Wal, WalEnd,
    WalWriter,
};
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_net::service_files;

use super::advance;

#[derive(Debug)]
pub(super) struct CaptureFiles<'a> {
    path: &'a Path,
    _lock: File,
    writer: WalWriter,
    /// The last entry in the files.
    last_index: RaftIndex,
    last_term: Term,
    /// Sequence number of the next file.
    sequence: u64,
    open: Option<OpenSegment>,
}

#[derive(Debug)]
struct OpenSegment {
    file: File,
    bytes: u64,
    version: Option<Version>,
}

/// The segment size of etcd's own WAL.
const FILE_BYTES: u64 = 64_000_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum CaptureError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Wal(#[from] wal::WalError),
    #[error(transparent)]
    Unusable(Message),
}

fn unusable(why: impl ToMessage) -> CaptureError {
    CaptureError::Unusable(message![why, hint = "set --capture to another directory"])
}

impl<'a> CaptureFiles<'a> {
    pub(super) fn open(path: &'a Path, us: Metadata) -> Result<Self, CaptureError> {
        service_files::create_private_directory(path)?;
        let lock = File::create(path.join("lock"))?;
        service_files::hand_over(&path.join("lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => unusable("another process is writing to the directory"),
            TryLockError::Error(error) => error.into(),
        })?;
        let mut files = Self {
            path,
            _lock: lock,
            writer: WalWriter::new(us, 0),
            last_index: RaftIndex(0),
            last_term: Term(0),
            sequence: 0,
            open: None,
        };
        let last_file = Directory::new(path.to_owned()).last_file()?;
        if let Some(name) = last_file.names()?.pop() {
            let wal = Wal::open(last_file)?;
            let found = wal.metadata();
            if found != us {
                return Err(unusable(format!(
                    "the directory contains the log of member {} of cluster {}, but this learner \
                     is member {} of cluster {}",
                    found.member, found.cluster, us.member, us.cluster
                )));
            }
            match wal.end() {
                WalEnd::Clean => {}
                WalEnd::Torn { offset, .. } => {
                    let path = path.join(name.to_string());
                    File::options().write(true).open(path)?.set_len(*offset)?;
                }
                WalEnd::Suspect { .. } => return Err(unusable(format!("{name} is damaged"))),
            }
            files.writer = wal.writer();
            (files.last_index, files.last_term) = wal.last().unwrap_or_default();
            files.sequence = name.sequence + 1;
        }
        tracing::info!(after = %files.last_index, "capturing entries in {}", path.display());
        Ok(files)
    }

    /// Skips entries that are already captured: after a restart, the primary resends all entries
    /// that the standby is missing.
    pub(super) fn write(
        &mut self,
        mut position: Snapshot,
        entries: &[CommittedEntry],
    ) -> Result<(), CaptureError> {
        let index = self.last_index;
        let theirs = self.last_term;
        let known = entries.partition_point(|entry| entry.entry.index <= index);
        let (known, new) = entries.split_at(known);
        for entry in known {
            advance(&mut position, entry);
        }
        if new.is_empty() {
            return Ok(());
        }
        let ours = position.term;
        if ours < theirs || (ours != theirs && position.index == index) {
            return Err(unusable(format!(
                "the captured log has term {theirs} at index {index}, but the stream has term \
                 {ours}: the primary was restored or rebuilt"
            )));
        }
        let mut out = Vec::new();
        let mut open = match self.open.take() {
            Some(open)
                if position.index == index
                    && position.etcd_version == open.version
                    && open.bytes < FILE_BYTES =>
            {
                open
            }
            full => self.begin_file(full, &position)?,
        };
        for entry in new {
            let entry = &entry.entry;
            let entry = raftpb::Entry {
                r#type: entry.kind,
                term: entry.term.0,
                index: entry.index.0,
                data: entry.data.clone(),
            };
            self.writer.entry(&entry, &mut out);
            self.last_index = RaftIndex(entry.index);
            self.last_term = Term(entry.term);
        }
        let state =
            HardState { commit: self.last_index, term: self.last_term, ..HardState::default() };
        self.writer.state(state, &mut out);
        open.file.write_all(&out)?;
        open.bytes += out.len() as u64;
        self.open = Some(open);
        Ok(())
    }

    /// Syncs the current file and starts the next one, which continues from `position`.
    fn begin_file(
        &mut self,
        full: Option<OpenSegment>,
        position: &Snapshot,
    ) -> Result<OpenSegment, CaptureError> {
        if let Some(full) = full {
            full.file.sync_data()?;
        }
        let last = self.last_index;
        if position.index > last && last > RaftIndex(0) {
            tracing::warn!(
                after = %last,
                before = %position.index.next(),
                "entries are missing in the captured log: a replay across the gap requires a \
                 snapshot"
            );
        }
        let name = SegmentName { sequence: self.sequence, index: position.index.0 };
        let mut head = Vec::new();
        self.writer.head(position, &mut head);
        // The file gets its final name only once its header is on disk.
        let unfinished = self.path.join("next.tmp");
        let mut file = File::create(&unfinished)?;
        service_files::hand_over(&unfinished)?;
        file.write_all(&head)?;
        file.sync_data()?;
        std::fs::rename(unfinished, self.path.join(name.to_string()))?;
        self.sequence += 1;
        Ok(OpenSegment { file, bytes: head.len() as u64, version: position.etcd_version })
    }

    pub(super) fn finish(self) -> Result<(), CaptureError> {
        if let Some(open) = self.open {
            open.file.sync_data()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
    use etcd_syncer_model::pipeline::entry::Committed;
    use raft::eraftpb::ConfState;

    use super::*;

    const US: Metadata = Metadata { member: MemberId(8), cluster: ClusterId(7) };

    fn position(index: u64, term: u64) -> Snapshot {
        Snapshot {
            index: RaftIndex(index),
            term: Term(term),
            conf_state: None,
            etcd_version: Some(Version::new(3, 6, 14)),
        }
    }

    fn entries(indexes: std::ops::RangeInclusive<u64>, term: u64) -> Vec<CommittedEntry> {
        let entry = |index| CommittedEntry {
            entry: Committed {
                index: RaftIndex(index),
                term: Term(term),
                kind: 0,
                data: Bytes::from(vec![1; 100]),
            },
            members: None,
        };
        indexes.map(entry).collect()
    }

    /// Opens the files and appends after `position`, as a restarted instance would.
    fn write(
        path: &Path,
        position: Snapshot,
        indexes: std::ops::RangeInclusive<u64>,
    ) -> Result<(), CaptureError> {
        let mut files = CaptureFiles::open(path, US)?;
        let term = position.term.0.max(2);
        files.write(position, &entries(indexes, term))?;
        files.finish()
    }

    fn open(path: &Path) -> Wal<Directory> {
        Wal::open(Directory::new(path.to_owned())).unwrap()
    }

    fn indexes(wal: &Wal<Directory>) -> Vec<u64> {
        wal.all_entries().map(|entry| entry.unwrap().index).collect()
    }

    #[test]
    fn a_log_continues_after_restarts_and_interrupted_writes() {
        let directory = tempfile::tempdir().unwrap();
        let path = &directory.path().join("a/log");
        write(path, position(0, 0), 1..=5).unwrap();
        let file = open(path).files().next().unwrap();
        let file = path.join(file.to_string());
        // Tear the last write, which ends with an entry and a hard state.
        let bytes = std::fs::read(&file).unwrap();
        std::fs::write(&file, &bytes[..bytes.len() - 40]).unwrap();
        assert_eq!(indexes(&open(path)), [1, 2, 3, 4]);
        assert_eq!(open(path).commit(), RaftIndex(4), "captured is committed");
        // First only entries that are already captured, then new entries.
        write(path, position(2, 2), 3..=4).unwrap();
        assert_eq!(open(path).files().len(), 1);
        write(path, position(3, 2), 4..=7).unwrap();
        assert_eq!(indexes(&open(path)), [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(open(path).end(), &WalEnd::Clean);
    }

    #[test]
    fn version_changes_and_gaps_are_recorded() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = CaptureFiles::open(directory.path(), US).unwrap();
        let mut changed = entries(1..=2, 2);
        let group = ConfState::from((vec![1, 2], vec![8]));
        changed[1].members = Some(group);
        files.write(position(0, 0), &changed).unwrap();
        files.write(position(2, 2), &entries(3..=4, 2)).unwrap();
        let newer = Version::parse("3.7.0-rc.1").unwrap();
        let upgraded = Snapshot { etcd_version: Some(newer), ..position(4, 2) };
        files.write(upgraded.clone(), &entries(5..=6, 2)).unwrap();
        let installed = Snapshot { index: RaftIndex(9), ..upgraded };
        files.write(installed, &entries(10..=11, 3)).unwrap();
        files.finish().unwrap();
        let wal = open(directory.path());
        assert_eq!(wal.files().len(), 3);
        assert_eq!((wal.first(), wal.gaps().len()), (RaftIndex(10), 1));
        let older = Some(Version::new(3, 6, 14));
        let releases = [1, 4, 5, 11].map(|index| wal.etcd_version_at(RaftIndex(index)));
        assert_eq!(releases, [older, older, Some(newer), Some(newer)]);
    }

    #[test]
    fn a_locked_or_foreign_log_is_not_modified() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        write(path, position(0, 0), 1..=5).unwrap();
        let held = CaptureFiles::open(path, US).unwrap();
        let locked = CaptureFiles::open(path, US).unwrap_err().to_string();
        assert!(locked.starts_with("another process is writing"), "{locked}");
        drop(held);
        let other = Metadata { member: MemberId(9), ..US };
        let error = CaptureFiles::open(path, other).unwrap_err().to_string();
        let words = "the directory contains the log of member 8 of cluster 7, but this learner \
                     is member 9";
        assert!(error.starts_with(words), "{error}");
        // A different history, detected at the last captured entry and after it.
        for start in [position(5, 3), position(4, 3), position(9, 1)] {
            let next = start.index.0 + 1;
            let error = write(path, start, next..=next + 1);
            let error = error.unwrap_err().to_string();
            assert!(error.starts_with("the captured log has term"), "{error}");
        }
        assert_eq!(indexes(&open(path)), [1, 2, 3, 4, 5]);
    }
}
