//! Turns the entries that the learner delivers into the records of a timeline.

use std::sync::Arc;

use tokio::time::Instant;

use super::archiver::Archiver;
use crate::archive::object::Timeline;
use crate::archive::read::CONFIRMED_WITHIN;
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
    confirmed_at: Option<Instant>,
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
            confirmed_at: None,
        }
    }

    pub fn append(&mut self, entries: &[CommittedEntry]) {
        for run in entries.split_inclusive(|it| it.members.is_some()) {
            self.write(run, Timestamp(0));
        }
    }

    /// Records that every entry that was committed before `time` has been appended.
    pub fn confirm(&mut self, time: Instant) {
        self.write(
            &[],
            self.archiver.settings.clock.now().minus(time.elapsed()),
        );
        let status = &self.archiver.inventory.status;
        status.send_modify(|status| status.confirmed_at = Some(time));
        // The first segment shows whether a base is needed. After a delay, the stored entries count
        // as current only with this record.
        let previous = self.confirmed_at.replace(time);
        if previous.is_none_or(|previous| {
            previous.elapsed() > CONFIRMED_WITHIN && time.elapsed() < CONFIRMED_WITHIN
        }) {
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
            time: self.archiver.settings.clock.now().0 + 1,
            after: end.index.0,
            after_fingerprint: end.fingerprint,
            entries: entries.collect(),
            voters: end.voters.len() as u64,
            complete_at: complete_at.0,
            is_backlog: self.confirmed_at.is_none() && !run.is_empty(),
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
