//! The task that records a watch of the primary, and opens the watch again whenever it ends. A
//! watch that cannot resume starts a new timeline. IO.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::archivepb::{LeaseTtl, Record};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_net::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::record_users::UserRecorder;
use crate::object::Timeline;
use crate::read::by_revision;
use crate::write::archiver::Archiver;
use crate::write::primary::{
    CurrentPrimary, Delivery, EventStream, OpenWatch, WatchEnd, WatchPosition, digest_of,
};
use crate::write::recording::{Recording, RecordingProgress};
use crate::write::spool::RecordOrigin;
use crate::write::status::Task;

const RETRY_AFTER_MIN: Duration = Duration::from_millis(200);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);

pub(super) struct WatchRecorder {
    archiver: Arc<Archiver>,
    primary: Arc<dyn CurrentPrimary>,
    recording: watch::Sender<Option<Recording>>,
    progress: watch::Sender<RecordingProgress>,
    users: Option<UserRecorder>,
    /// The number of consecutive watches that have ended without a confirmation.
    failures: usize,
    backoff: Backoff,
}

impl WatchRecorder {
    pub(super) fn new(
        archiver: Arc<Archiver>,
        primary: Arc<dyn CurrentPrimary>,
        recording: watch::Sender<Option<Recording>>,
    ) -> Self {
        Self {
            archiver,
            primary,
            recording,
            progress: watch::Sender::default(),
            users: None,
            failures: 0,
            backoff: Backoff::new(RETRY_AFTER_MIN, RETRY_AFTER_MAX),
        }
    }

    pub(super) async fn run(mut self) {
        let mut position = WatchPosition::load(&self.archiver.directory);
        loop {
            let distrusted = self.archiver.distrusted_members();
            let followed = match self.open(position, &distrusted).await {
                Ok(mut opened) => {
                    let position = position.insert(self.begin(&opened, position));
                    self.follow(&mut *opened.events, position, opened.is_resumed, &distrusted).await
                }
                Err(error) => Err(WatchEnd { error, can_resume: true }),
            };
            let Err(end) = followed else {
                continue;
            };
            position.take_if(|_| !end.can_resume);
            let error = self.archiver.complete_hints(end.error);
            let error = message!["cannot watch the primary: ", error].or_id("archive-watch-failed");
            Task::Watch.report::<()>(&self.archiver.inventory.status, Err(error));
            self.failures += 1;
            sleep(self.backoff.next_wait()).await;
        }
    }

    /// Opens a watch, but refuses an empty primary if the archive has data.
    async fn open(
        &self,
        position: Option<WatchPosition>,
        distrusted: &BTreeSet<MemberId>,
    ) -> Result<OpenWatch, Fatal> {
        let opened = self.primary.watch(position, distrusted, self.failures).await?;
        let has_data = || {
            let catalog = self.archiver.inventory.catalog.borrow();
            catalog.ranges().iter().any(|range| range.certain_revision().0 > 1)
        };
        let had_data = position.is_some_and(|position| position.revision.0 > 1);
        if opened.start.0 <= 1 && (had_data || has_data()) {
            // A cluster that has lost its data would only add a second history to the archive.
            return Err(fatal![
                Cause::Failed,
                "the primary is empty, although the archive has data",
                hint = "if the primary has lost its data, restore it from the archive (runbook \
                        restore.md)"
            ]
            .with_id("archive-primary-empty"));
        }
        Ok(opened)
    }

    /// Starts the recording for an opened watch, unless the watch continues the current recording.
    /// Returns the position at which the watch starts.
    fn begin(&mut self, opened: &OpenWatch, earlier: Option<WatchPosition>) -> WatchPosition {
        let resumed = earlier.filter(|_| opened.is_resumed);
        let timeline = resumed.map_or_else(
            || Timeline::of_watch(opened.cluster, fastrand::u64(..)),
            |resumed| resumed.timeline,
        );
        let position = WatchPosition {
            timeline,
            revision: opened.start,
            digest: resumed.and_then(|resumed| resumed.digest),
            index_lead: opened.index_lead,
        };
        let current = self.recording.borrow().as_ref().map(|recording| recording.timeline);
        if current == Some(timeline) {
            return position;
        }
        tracing::info!(
            event = "archive-watch-started",
            %timeline,
            revision = opened.start.0,
            "archiving a watch of the primary"
        );
        self.progress = watch::Sender::default();
        let recording = Recording {
            timeline,
            learner: None,
            snapshots: self.primary.snapshots(opened.cluster),
            users_of_base: watch::Sender::default(),
            started: Instant::now(),
            progress: self.progress.subscribe(),
        };
        self.users = Some(UserRecorder::start(
            Arc::clone(&self.archiver),
            Arc::clone(&self.primary),
            recording.clone(),
            resumed.is_none(),
        ));
        self.recording.send_replace(Some(recording));
        if resumed.is_none() {
            // The first segment shows the other instances that they need not record.
            self.append(&position, Record::default());
            self.archiver.uploader.request_upload();
        }
        position
    }

    /// Records the watch's deliveries until the watch ends. `is_backlog` is true if the first
    /// events may be older than their arrival. Returns `Ok` once a member beyond `distrusted` is
    /// distrusted too, because that member may be serving the watch.
    async fn follow(
        &mut self,
        stream: &mut dyn EventStream,
        position: &mut WatchPosition,
        mut is_backlog: bool,
        distrusted: &BTreeSet<MemberId>,
    ) -> Result<(), WatchEnd> {
        loop {
            match stream.next().await? {
                Delivery::Revisions { events, leases } => {
                    self.record(position, events, leases, is_backlog)?;
                }
                Delivery::Leases { listed, ttls } => {
                    let record = Record {
                        listed_leases: Some(listed),
                        leases: ttls,
                        is_backlog,
                        ..Record::default()
                    };
                    self.append(position, record);
                }
                Delivery::Complete(time) => {
                    self.confirm(*position, time, std::mem::take(&mut is_backlog));
                    if !self.archiver.distrusted_members().is_subset(distrusted) {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Appends the events after `position`, and advances the position. Fails if a resumed watch
    /// repeats the last revision with other events, because the cluster then has another history.
    fn record(
        &self,
        position: &mut WatchPosition,
        mut events: Vec<KeyValue>,
        leases: Vec<LeaseTtl>,
        is_backlog: bool,
    ) -> Result<(), WatchEnd> {
        let resent = events.partition_point(|event| event.mod_revision <= position.revision.0);
        if resent > 0 && position.digest.is_some_and(|known| known != digest_of(&events[..resent]))
        {
            let text = format!("revision {} is not the one that was archived", position.revision);
            return Err(WatchEnd { error: Fatal::new(Cause::Failed, text), can_resume: false });
        }
        events.drain(..resent);
        let Some((revision, last)) = by_revision(&events).last() else {
            return Ok(());
        };
        let digest = digest_of(last);
        let record = Record { events, leases, is_backlog, ..Record::default() };
        self.append(position, record);
        position.revision = revision;
        position.digest = Some(digest);
        Ok(())
    }

    /// Records that every revision from before `time` has been appended, together with the users if
    /// they are due, and saves the position.
    fn confirm(&mut self, position: WatchPosition, time: Instant, was_behind: bool) {
        let archiver = &self.archiver;
        let due = self.users.as_mut().and_then(UserRecorder::take_due);
        let has_new_users = due.as_ref().is_some_and(|due| due.have_changed);
        let record = Record {
            complete_at: archiver.time_of(time).0,
            users: due.map(|due| due.users),
            ..Record::default()
        };
        self.append(&position, record);
        archiver.spool.in_directory(move |directory| position.save(directory));
        self.progress.send_modify(|progress| progress.confirmed_at = Some(time));
        if was_behind || has_new_users {
            archiver.uploader.request_upload();
        }
        Task::Watch.report(&archiver.inventory.status, Ok::<_, Fatal>(()));
        self.failures = 0;
        self.backoff.reset();
    }

    fn append(&self, position: &WatchPosition, content: Record) {
        let origin = RecordOrigin { timeline: position.timeline, versions: None };
        let record = Record {
            time: self.archiver.arrival_time().0,
            after: position.revision.0.unsigned_abs(),
            ..content
        };
        self.archiver.spool.append(origin, record);
    }
}
