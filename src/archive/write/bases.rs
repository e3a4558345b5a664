//! The task that stores the bases of the timeline that the instance archives. IO.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::archiver::Archiver;
use super::current_primary::PolledUsers;
use super::fetch_base::{Description, Fetched, Snapshot};
use super::pace::Pace;
use super::recording::Recording;
use super::seam::{self, StoredSegment};
use super::status::Task;
use super::upkeep::Upkeep;
use crate::archive::note::{Note, Origin};
use crate::archive::schedule::BaseReason;
use crate::exit::Fatal;
use crate::text::message;

const RETRY_AFTER: Duration = Duration::from_secs(4);
/// A store that has not accepted the first segment of a watch by then is unavailable.
const FIRST_UPLOAD_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct BaseKeeper {
    pub(super) archiver: Arc<Archiver>,
    pub(super) recording: Recording,
}

impl BaseKeeper {
    pub(super) fn spawn(self) -> AbortOnDropHandle<()> {
        let inventory = &self.archiver.inventory;
        inventory
            .timeline
            .send_replace(Some(self.recording.timeline));
        AbortOnDropHandle::new(tokio::spawn(async move {
            let upkeep = Upkeep {
                archiver: &self.archiver,
                recording: &self.recording,
                timeline: self.recording.timeline,
            };
            tokio::join!(Box::pin(self.run()), Box::pin(upkeep.run()));
        }))
    }

    /// Acts only after an upload, so it takes at most one snapshot while the store is unavailable.
    async fn run(&self) {
        let status = &self.archiver.inventory.status;
        let mut changes = self.archiver.inventory.catalog.subscribe();
        let mut pace = self.archiver.pace.lock().await;
        let mut early = Box::pin(self.snapshot_if_store_is_down(&mut pace)).await;
        let mut failures = 0;
        loop {
            changes.mark_unchanged();
            if self.archiver.has_uploaded_since(self.recording.started) && self.why_due().is_some()
            {
                if early.is_none() {
                    sleep_until(pace.next).await;
                }
                let stored = Box::pin(self.store_base(&mut early, &mut pace, failures)).await;
                if let Err(error) = stored {
                    self.report_failure(error);
                    failures += 1;
                    sleep(RETRY_AFTER * failures.min(8)).await;
                } else {
                    Task::Base.report(status, Ok::<_, Fatal>(()));
                }
                continue;
            }
            failures = 0;
            early.take_if(|_| self.has_base());
            Task::Base.report(status, Ok::<_, Fatal>(()));
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Only the first base of a watch has the revisions before that watch. By the time the store
    /// returns, the primary may have compacted them, or may be lost.
    async fn snapshot_if_store_is_down(&self, pace: &mut Pace) -> Option<Snapshot> {
        let is_waiting =
            || !self.has_base() && !self.archiver.has_uploaded_since(self.recording.started);
        if !self.recording.timeline.is_watch() {
            return None;
        }
        let mut changes = self.archiver.inventory.catalog.subscribe();
        let mut due = pace.next.max(self.recording.started + FIRST_UPLOAD_WITHIN);
        let mut failures = 0;
        while is_waiting() {
            if timeout_at(due, changes.changed()).await.is_ok() {
                continue;
            }
            let disk = self.archiver.loader.disk.lock().await;
            let taken = Box::pin(self.take_snapshot(pace, failures)).await;
            drop(disk);
            match taken {
                Ok(snapshot) => {
                    self.recording.catch_up().await;
                    tracing::info!(
                        event = "base-kept",
                        "keeping a base in --data-dir until the store accepts it"
                    );
                    return Some(snapshot);
                }
                Err(error) => self.report_failure(error),
            }
            failures += 1;
            due = pace
                .next
                .max(Instant::now() + RETRY_AFTER * failures.min(8));
        }
        None
    }

    fn report_failure(&self, error: Fatal) {
        let error = message!["cannot store a base: ", self.archiver.complete(error)];
        Task::Base.report::<()>(&self.archiver.inventory.status, Err(error));
    }

    fn has_base(&self) -> bool {
        let catalog = self.archiver.inventory.catalog.borrow();
        catalog.bases_of(self.recording.timeline).next().is_some()
    }

    async fn take_snapshot(&self, pace: &mut Pace, failures: u32) -> Result<Snapshot, Fatal> {
        let member = self
            .recording
            .snapshots
            .choose_member(failures as usize)
            .await?;
        let started = Instant::now();
        let clock = &self.archiver.settings.clock;
        let taken = Box::pin(Snapshot::take(
            &*member,
            &self.archiver.loader.scratch,
            clock,
        ))
        .await;
        pace.note_snapshot(started, Instant::now());
        let snapshot = taken?;
        self.recording.users_of_base.send_replace(Some(PolledUsers {
            auth: snapshot.users()?,
            polled_at: started,
            complete_at: started,
        }));
        Ok(snapshot)
    }

    fn why_due(&self) -> Option<BaseReason> {
        let settings = &self.archiver.settings;
        let catalog = self.archiver.inventory.catalog.borrow();
        catalog.why_base_is_due(
            self.recording.timeline,
            settings.retention,
            settings.clock.now(),
        )
    }

    /// Uses the snapshot `early`, if there is one.
    async fn store_base(
        &self,
        early: &mut Option<Snapshot>,
        pace: &mut Pace,
        failures: u32,
    ) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        // The previously active instance may have closed the gap.
        if failures == 0 {
            inventory.refresh().await?;
        }
        let Some(reason) = self.why_due() else {
            return Ok(());
        };
        self.announce_timeline().await?;
        let timeline = self.recording.timeline;
        let description = Description {
            timeline,
            is_first: reason == BaseReason::Gap,
            seam: Box::pin(seam::find(inventory, &self.archiver.loader, timeline)).await,
        };
        let is_confirmed = early.is_some();
        let disk = self.archiver.loader.disk.lock().await;
        let snapshot = match early.take() {
            Some(snapshot) => snapshot,
            None => Box::pin(self.take_snapshot(pace, failures)).await?,
        };
        let Fetched {
            base,
            file,
            backlog,
        } = Box::pin(snapshot.into_base(description, &self.archiver.loader.scratch)).await?;
        drop(disk);
        // Had the primary been restored before the snapshot, the feed would not continue now.
        if !is_confirmed {
            self.recording.catch_up().await;
        }
        let store = inventory.store.patient();
        for StoredSegment { segment, content } in &backlog {
            let tag = self
                .until_stored(|| store.put_segment(segment, content))
                .await;
            inventory.add(&segment.to_string(), segment.bytes, tag);
        }
        let tag = self.until_stored(|| store.put_base(&base, &file)).await;
        inventory.add(&base.to_string(), base.bytes, tag);
        self.archiver.upload_now.notify_one();
        if matches!(reason, BaseReason::Gap | BaseReason::Handover) {
            pace.note_gap_closed(Instant::now());
        }
        let revision = base.content.revision.0;
        tracing::info!(
            event = "base-stored",
            revision,
            bytes = base.bytes,
            ?reason,
            "archived a base"
        );
        Ok(())
    }

    /// Without this note, readers would order a new timeline by the clock until it is linked.
    async fn announce_timeline(&self) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        let timeline = self.recording.timeline;
        if self.has_base() {
            return Ok(());
        }
        let origin = Origin::Pending;
        inventory.store_link(Note::Link { timeline, origin }).await
    }

    /// Retries for as long as it takes, because another snapshot would cost the primary more.
    async fn until_stored<T, F: Future<Output = Result<T, Fatal>>>(
        &self,
        put: impl Fn() -> F,
    ) -> T {
        let inventory = &self.archiver.inventory;
        let mut wait = RETRY_AFTER;
        loop {
            if let Some(stored) = Task::Base.report(&inventory.status, Box::pin(put()).await) {
                return stored;
            }
            inventory.pause(wait).await;
            wait = (wait * 2).min(RETRY_AFTER * 8);
        }
    }
}
