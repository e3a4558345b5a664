//! Turns the entries that the learner delivers into the records of a timeline.

use std::sync::Arc;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_base::etcd::pb::{archivepb, raftpb};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::entry::storable_fingerprint;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_model::pipeline::{CommittedEntry, VersionRange};
use tokio::sync::watch;
use tokio::time::Instant;

use super::redact_login_token::without_token;
use crate::object::{Timeline, are_known};
use crate::read::CONFIRMED_WITHIN;
use crate::write::archiver::Archiver;
use crate::write::primary::Snapshots;
use crate::write::recording::{Recording, RecordingProgress};
use crate::write::spool::RecordOrigin;
use crate::write::status::Concern;

/// Returns a warning if the entries of one of the etcd versions cannot be evaluated.
fn version_warning(versions: VersionRange) -> Option<Message> {
    let both = [versions.lowest, versions.highest].into_iter();
    let unknown = both.map(Rules::of).find_map(Result::err)?;
    let warning =
        message!["the archive records a watch instead of the raft log, because ", unknown];
    Some(warning.with_id("archive-etcd-version-unknown"))
}

/// The timeline and the learner of a log, and the source of its bases.
pub struct LogSource {
    pub timeline: Timeline,
    pub learner: MemberId,
    pub snapshots: Arc<dyn Snapshots>,
}

/// Appends the learner's entries to the spool, without waiting for the disk. The archiver treats
/// the log as being recorded until the recorder is dropped.
#[derive(Debug)]
pub struct Recorder {
    archiver: Arc<Archiver>,
    timeline: Timeline,
    /// The last recorded entry.
    pub end: LogPosition,
    /// The etcd versions that may have applied the next entry.
    pub versions: VersionRange,
    progress: watch::Sender<RecordingProgress>,
}

impl Recorder {
    pub fn new(
        archiver: Arc<Archiver>,
        source: LogSource,
        end: LogPosition,
        versions: VersionRange,
    ) -> Self {
        let progress = watch::Sender::default();
        archiver.log.send_replace(Some(Recording {
            timeline: source.timeline,
            learner: Some(source.learner),
            snapshots: source.snapshots,
            users_of_base: watch::Sender::default(),
            started: Instant::now(),
            progress: progress.subscribe(),
        }));
        Self { archiver, timeline: source.timeline, end, versions, progress }
    }

    /// Appends the entries. A change of membership ends a record, because each record has one
    /// number of voters.
    pub fn append(&mut self, entries: &[CommittedEntry]) {
        for run in entries.split_inclusive(|entry| entry.members.is_some()) {
            self.write(run, Timestamp(0));
        }
    }

    /// Records that every entry that was committed before `time` has been appended.
    pub fn confirm(&mut self, time: Instant) {
        self.write(&[], self.archiver.time_of(time));
        let previous = self.progress.send_replace(RecordingProgress {
            confirmed_at: Some(time),
            has_unknown_version: !are_known(self.versions),
        });
        let status = &self.archiver.inventory.status;
        Concern::UnknownVersion.report(status, version_warning(self.versions));
        // Upload at once after the first confirmation, because the first segment shows whether a
        // base is needed. Do so after a delay too, because the stored entries count as current only
        // with this record.
        if previous.confirmed_at.is_none_or(|previous| {
            previous.elapsed() > CONFIRMED_WITHIN && time.elapsed() < CONFIRMED_WITHIN
        }) {
            self.archiver.uploader.request_upload();
        }
    }

    /// Appends one record. `complete_at` is 0 unless the record is a confirmation.
    fn write(&mut self, run: &[CommittedEntry], complete_at: Timestamp) {
        let entries = run.iter().map(|CommittedEntry { entry, .. }| raftpb::Entry {
            r#type: entry.kind,
            term: entry.term.0,
            index: entry.index.0,
            data: without_token(&entry.data),
        });
        let end = &mut self.end;
        let record = archivepb::Record {
            time: self.archiver.arrival_time().0,
            after: end.index.0,
            after_fingerprint: end.fingerprint.map(|fingerprint| fingerprint.0),
            entries: entries.collect(),
            voters: end.members.voters.len() as u64,
            complete_at: complete_at.0,
            is_backlog: self.progress.borrow().confirmed_at.is_none() && !run.is_empty(),
            ..archivepb::Record::default()
        };
        let origin = RecordOrigin { timeline: self.timeline, versions: Some(self.versions) };
        self.archiver.spool.append(origin, record);
        let Some(CommittedEntry { entry, members }) = run.last() else {
            return;
        };
        end.index = entry.index;
        end.term = entry.term;
        end.fingerprint = storable_fingerprint(&entry.data).unless_withheld();
        if let Some(members) = members {
            end.members = members.into();
        }
    }
}

impl Drop for Recorder {
    /// Requests an upload, so that an instance that takes over can continue from the last entry.
    fn drop(&mut self) {
        self.archiver.uploader.request_upload();
    }
}
