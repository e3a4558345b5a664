//! The task that takes a base of the recorded timeline whenever one is due. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::close_gap_before_watch::find_gap;
use super::upload_base::{RETRY_AFTER, upload_base};
use super::validate_and_encode::BaseSettings;
use crate::base_schedule::BaseReason;
use crate::note::{Note, Verdict};
use crate::retention::Retention;
use crate::write::archiver::Archiver;
use crate::write::inventory::ListingScope;
use crate::write::maintenance::Maintenance;
use crate::write::primary::{PolledUsers, Snapshot, SnapshotRateLimit};
use crate::write::recording::Recording;
use crate::write::status::Task;

/// The pause after a search has found no member that can settle a dispute.
const SEARCH_MEMBERS_EVERY: Duration = Duration::from_secs(60);

/// Takes and stores the bases of one recording.
pub(crate) struct BaseWriter {
    pub(crate) archiver: Arc<Archiver>,
    pub(crate) recording: Recording,
}

impl BaseWriter {
    /// Makes the recording's timeline the instance's own, and starts this writer together with the
    /// timeline's `Maintenance`.
    pub(crate) fn spawn(self) -> AbortOnDropHandle<()> {
        let inventory = &self.archiver.inventory;
        inventory.timeline.send_replace(Some(self.recording.timeline));
        AbortOnDropHandle::new(tokio::spawn(async move {
            let maintenance = Maintenance {
                archiver: &self.archiver,
                recording: &self.recording,
                timeline: self.recording.timeline,
            };
            tokio::join!(self.run(), maintenance.run());
        }))
    }

    /// Stores a base whenever one is due. The loop waits for the recording's first upload, so at
    /// most one snapshot is taken while the store is unavailable.
    async fn run(&self) {
        let status = &self.archiver.inventory.status;
        let mut changes = self.archiver.inventory.catalog.subscribe();
        let mut rate_limit = self.archiver.rate_limit.lock().await;
        self.snapshot_if_store_is_down(&mut rate_limit).await;
        // Wait until the spooled bases are uploaded. Bases are stored in order, so that each can be
        // linked to its predecessor.
        let mut spooled = self.archiver.spooled_bases.subscribe();
        if spooled.wait_for(Vec::is_empty).await.is_err() {
            return;
        }
        let mut failures = 0;
        loop {
            changes.mark_unchanged();
            if self.archiver.inventory.is_listed()
                && self.archiver.uploader.has_uploaded_since(self.recording.started)
                && self.why_due(&rate_limit).is_some()
            {
                sleep_until(rate_limit.next).await;
                let stored = self.store_base(&mut rate_limit, failures).await;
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
            Task::Base.report(status, Ok::<_, Fatal>(()));
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    pub(super) fn report_failure(&self, error: Fatal) {
        let error = message!["cannot store a base: ", self.archiver.complete_hints(error)];
        Task::Base.report::<()>(&self.archiver.inventory.status, Err(error));
    }

    /// Downloads a snapshot, charges it to the rate limit, and passes its users to the recording.
    pub(super) async fn take_snapshot(
        &self,
        rate_limit: &mut SnapshotRateLimit,
        failures: u32,
    ) -> Result<Snapshot, Fatal> {
        let member = self.choose_member(failures).await?;
        let started = Instant::now();
        let clock = &self.archiver.settings.clock;
        let taken = Snapshot::take(&*member, &self.archiver.loader.scratch, clock).await;
        rate_limit.record_snapshot(started, Instant::now());
        let snapshot = taken?;
        self.recording.users_of_base.send_replace(Some(PolledUsers {
            auth: snapshot.users()?,
            polled_at: started,
            complete_at: started,
        }));
        Ok(snapshot)
    }

    /// Returns the reason for a new base, or `None` if no base is due.
    fn why_due(&self, rate_limit: &SnapshotRateLimit) -> Option<BaseReason> {
        let timeline = self.recording.timeline;
        let Retention { policy, now, .. } = self.archiver.retention(timeline);
        let needs_member = rate_limit.next_member_search <= Instant::now()
            && self.dispute().is_some_and(|dispute| !dispute.is_pending);
        let catalog = self.archiver.inventory.catalog.borrow();
        let reason = catalog.why_base_is_due(timeline, policy.period, now);
        let store = &self.archiver.inventory.store;
        let has_new_key = store.key_ids().first().is_some_and(|key| {
            catalog.needs_base_for_key(timeline, *key) && store.check_has_any_key(&catalog).is_ok()
        });
        reason
            .or(has_new_key.then_some(BaseReason::NewKey))
            .or(needs_member.then_some(BaseReason::Dispute))
    }

    /// Takes, encodes and uploads a base, unless it turns out to be unnecessary. `failures` counts
    /// the consecutive failed attempts.
    async fn store_base(
        &self,
        rate_limit: &mut SnapshotRateLimit,
        failures: u32,
    ) -> Result<(), Fatal> {
        let Archiver { inventory, loader, .. } = &*self.archiver;
        let timeline = self.recording.timeline;
        let reason = self.why_due(rate_limit);
        if reason == Some(BaseReason::Dispute)
            && self.member_to_settle_dispute(failures).await?.is_none()
        {
            rate_limit.next_member_search = Instant::now() + SEARCH_MEMBERS_EVERY;
            return Ok(());
        }
        // List the store first, because the previously active instance may have closed the gap, or
        // taken the base.
        if failures == 0 {
            let is_new_range = matches!(reason, Some(BaseReason::Gap | BaseReason::Handover));
            let scope =
                if is_new_range { ListingScope::AllTimelines } else { ListingScope::Newest };
            inventory.refresh_scope(timeline, scope).await?;
        }
        let Some(reason) = self.why_due(rate_limit) else {
            return Ok(());
        };
        inventory.store_pending_link(timeline).await?;
        let settings = BaseSettings {
            timeline,
            is_first: reason == BaseReason::Gap,
            gap: find_gap(inventory, loader, timeline).await,
            encoder: inventory.encoder().await?,
        };
        let disk = loader.disk.lock().await;
        let snapshot = self.take_snapshot(rate_limit, failures).await?;
        let member = snapshot.applied.map(|applied| applied.member);
        let encoded = snapshot.into_base(settings, &loader.scratch).await?;
        drop(disk);
        // Verify that the snapshot belongs to this timeline: if the primary was restored before the
        // snapshot, the feed cannot catch up.
        self.recording.catch_up().await;
        if let Some(member) = member {
            inventory.add_verdict(Note::Verdict {
                object: encoded.base.id(),
                verdict: Verdict::TakenFrom(member),
            });
        }
        upload_base(&self.archiver, encoded, reason).await;
        if matches!(reason, BaseReason::Gap | BaseReason::Handover) {
            rate_limit.double_gap_pause(Instant::now());
        }
        Ok(())
    }
}
