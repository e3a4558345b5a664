//! Turns the entries that the learner delivers into the records of a timeline.

use std::sync::Arc;

use super::archiver::Archiver;
use crate::archive::object::Timeline;
use crate::archive::time::Timestamp;
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{MemberId, RaftIndex, Term};
use crate::etcd::pb::{archivepb, raftpb};
use crate::pipeline::{CommittedEntry, VersionRange};

/// The last recorded entry, and the primary's members at that entry.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LogEnd {
    pub index: RaftIndex,
    pub term: Term,
    pub fingerprint: Option<u64>,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
}

#[derive(Debug)]
pub struct Recorder {
    archiver: Arc<Archiver>,
    timeline: Timeline,
    pub end: LogEnd,
    /// The etcd versions that may have applied the next entry.
    pub versions: VersionRange,
    is_confirmed: bool,
}

impl Recorder {
    #[must_use]
    pub fn new(
        archiver: Arc<Archiver>,
        timeline: Timeline,
        end: LogEnd,
        versions: VersionRange,
    ) -> Self {
        Self {
            archiver,
            timeline,
            end,
            versions,
            is_confirmed: false,
        }
    }

    pub fn append(&mut self, entries: &[CommittedEntry]) {
        for run in entries.split_inclusive(|it| it.members.is_some()) {
            self.write(run, Timestamp(0));
        }
    }

    /// Records that every entry that was committed before `time` has been appended.
    pub fn confirm(&mut self, time: Timestamp) {
        self.write(&[], time);
        self.archiver
            .status
            .send_modify(|it| it.complete_at = Some(time));
        // The first segment shows whether a base is needed.
        if !std::mem::replace(&mut self.is_confirmed, true) {
            self.archiver.upload_now.notify_one();
        }
    }

    fn write(&mut self, run: &[CommittedEntry], complete_at: Timestamp) {
        let entries = run
            .iter()
            .map(|CommittedEntry { entry, .. }| raftpb::Entry {
                r#type: entry.kind,
                term: entry.term.0,
                index: entry.index.0,
                data: entry.data.clone(),
            });
        let end = &mut self.end;
        let record = archivepb::Record {
            // Rounded up, so that a restore never includes a write from after its target.
            time: Timestamp::now().0 + 1,
            after: end.index.0,
            after_fingerprint: end.fingerprint,
            entries: entries.collect(),
            voters: end.voters.len() as u64,
            complete_at: complete_at.0,
            is_backlog: !self.is_confirmed && !run.is_empty(),
        };
        self.archiver
            .spool
            .append((self.timeline, self.versions), record);
        let Some(CommittedEntry { entry, members }) = run.last() else {
            return;
        };
        (end.index, end.term) = (entry.index, entry.term);
        end.fingerprint = Some(Fingerprint::of(&entry.data).0);
        if let Some(members) = members {
            let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
            (end.voters, end.learners) = (ids(&members.voters), ids(&members.learners));
        }
    }
}

impl Drop for Recorder {
    /// An instance that takes over continues from the last entry.
    fn drop(&mut self) {
        self.archiver.upload_now.notify_one();
    }
}
