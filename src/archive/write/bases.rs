//! The active instance's task that stores bases. IO.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::archiver::Archiver;
use super::fetch_base::{Fetch, Snapshots};
use super::status::{ArchiveStatus, Task};
use super::upkeep::Upkeep;
use crate::archive::note::{Note, Origin};
use crate::archive::object::Timeline;
use crate::archive::schedule::BaseReason;
use crate::etcd::command_hints::Connections;
use crate::etcd::ids::MemberId;
use crate::exit::Fatal;
use crate::text::message;

const RETRY_AFTER: Duration = Duration::from_secs(4);
/// Whatever keeps failing, the primary spends at most a tenth of its time on snapshots.
const PAUSE_FACTOR: u32 = 9;
/// While each base is soon followed by another gap, as during some alarms, the pause between bases
/// doubles up to this limit. They would otherwise fill the store.
const GAP_PAUSE_MAX: Duration = Duration::from_secs(900);
const GAP_PAUSE_MIN: Duration = Duration::from_secs(1);
const GAP_NOTICED_WITHIN: Duration = Duration::from_secs(60);

pub struct BaseKeeper {
    pub archiver: Arc<Archiver>,
    pub timeline: Timeline,
    pub learner: MemberId,
    pub primary: Box<dyn Snapshots>,
    /// Completes the commands that an error suggests.
    pub connections: Connections,
}

/// Limits how often the primary is asked for a snapshot.
struct Pace {
    next: Instant,
    gap_pause: Duration,
    failures: u32,
}

impl BaseKeeper {
    pub fn spawn(self) -> AbortOnDropHandle<()> {
        let inventory = &self.archiver.inventory;
        inventory.timeline.send_replace(Some(self.timeline));
        let runtime = self.archiver.runtime.clone();
        AbortOnDropHandle::new(runtime.spawn(async move {
            let upkeep = Upkeep {
                archiver: &self.archiver,
                timeline: self.timeline,
                learner: self.learner,
            };
            tokio::join!(Box::pin(self.run()), Box::pin(upkeep.run()));
        }))
    }

    /// Acts only after an upload, so it takes no snapshot while the store is unavailable.
    async fn run(&self) {
        let status = &self.archiver.inventory.status;
        let mut changes = self.archiver.inventory.catalog.subscribe();
        let started = Instant::now();
        let mut pace = Pace {
            next: started,
            gap_pause: Duration::ZERO,
            failures: 0,
        };
        loop {
            changes.mark_unchanged();
            if self.archiver.has_uploaded_since(started) && self.why_due().is_some() {
                sleep_until(pace.next).await;
                let stored = Box::pin(self.store_base(&mut pace)).await;
                let stored = stored.map_err(|error| {
                    message!["cannot store a base: ", error.completed(&self.connections)]
                });
                if Task::Base.report(status, stored).is_none() {
                    pace.failures += 1;
                    sleep(RETRY_AFTER * pace.failures.min(8)).await;
                }
                continue;
            }
            pace.failures = 0;
            Task::Base.report(status, Ok::<_, Fatal>(()));
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn why_due(&self) -> Option<BaseReason> {
        let settings = &self.archiver.settings;
        let catalog = self.archiver.inventory.catalog.borrow();
        catalog.why_base_is_due(self.timeline, settings.retention, settings.clock.now())
    }

    async fn store_base(&self, pace: &mut Pace) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        // The previously active instance may have closed the gap.
        if pace.failures == 0 {
            inventory.refresh().await?;
        }
        let Some(reason) = self.why_due() else {
            return Ok(());
        };
        self.announce_timeline().await?;
        let fetch = Fetch {
            timeline: self.timeline,
            is_first: reason == BaseReason::Gap,
            scratch: &self.archiver.loader.scratch,
            clock: &self.archiver.settings.clock,
        };
        let member = self.primary.choose_member(pace.failures as usize).await?;
        let disk = self.archiver.loader.disk.lock().await;
        let started = Instant::now();
        if started > pace.next + pace.gap_pause + GAP_NOTICED_WITHIN {
            pace.gap_pause = Duration::ZERO;
        }
        let fetched = fetch.run(&*member).await;
        drop(disk);
        pace.next = Instant::now() + started.elapsed() * PAUSE_FACTOR;
        let (base, file) = fetched?;
        self.confirm_history().await?;
        let store = inventory.store.patient();
        let mut wait = RETRY_AFTER;
        let tag = loop {
            if let Some(tag) =
                Task::Base.report(&inventory.status, store.put_base(&base, &file).await)
            {
                break tag;
            }
            inventory.pause(wait).await;
            wait = (wait * 2).min(RETRY_AFTER * 8);
        };
        inventory
            .catalog
            .send_modify(|catalog| catalog.add(&base.to_string(), base.bytes, tag));
        self.archiver.upload_now.notify_one();
        if reason == BaseReason::Gap {
            pace.gap_pause = (pace.gap_pause * 2).clamp(GAP_PAUSE_MIN, GAP_PAUSE_MAX);
            pace.next = pace.next.max(Instant::now() + pace.gap_pause);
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
        let timeline = self.timeline;
        if inventory
            .catalog
            .borrow()
            .bases_of(timeline)
            .next()
            .is_some()
        {
            return Ok(());
        }
        let origin = Origin::Pending;
        inventory.store_link(Note::Link { timeline, origin }).await
    }

    /// Had the primary been restored before the snapshot, the learner would accept no leader now.
    async fn confirm_history(&self) -> Result<(), Fatal> {
        let now = Some(Instant::now());
        let mut status = self.archiver.inventory.status.subscribe();
        let confirmed = status.wait_for(|status: &ArchiveStatus| status.confirmed_at >= now);
        confirmed.await.map(drop).map_err(|_| Fatal::panicked())
    }
}
