//! The task that takes a base of the recorded timeline whenever one is due. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::close_gap_before_watch::find_gap;
use super::end_distrust::end_distrust;
use super::record_base_source::BaseSource;
use super::upload_base::{RETRY_AFTER, upload_base};
use super::validate_and_encode::BaseSettings;
use crate::base_schedule::BaseReason;
use crate::retention::Retention;
use crate::write::archiver::Archiver;
use crate::write::inventory::ListingScope;
use crate::write::maintenance::Maintenance;
use crate::write::primary::{PolledUsers, Snapshot, SnapshotRateLimit};
use crate::write::recording::Recording;
use crate::write::status::{Concern, Task};

/// A takeover waits this long for a listing. A store that hangs must not delay the first base.
const TAKEOVER_LISTED_WITHIN: Duration = Duration::from_secs(5);
/// The pause after a search has found no member that can confirm a base or settle a dispute.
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
        let timeline = self.recording.timeline;
        let inventory = Arc::clone(&self.archiver.inventory);
        let is_takeover = inventory.is_outdated_from_waiting();
        if !is_takeover {
            inventory.timeline.send_replace(Some(timeline));
        }
        AbortOnDropHandle::new(tokio::spawn(async move {
            if is_takeover {
                // Otherwise the tasks would read the bases that the other instance has deleted.
                // They report a store that fails.
                let _listed = timeout(TAKEOVER_LISTED_WITHIN, inventory.refresh()).await;
                inventory.timeline.send_replace(Some(timeline));
            }
            let recording = &self.recording;
            let maintenance = Maintenance { archiver: &self.archiver, recording, timeline };
            tokio::join!(self.run(), maintenance.run(), end_distrust(&inventory, recording));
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
            self.report_unconfirmed(&rate_limit);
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

    /// Warns of an unconfirmed base once a search has found no member that could confirm it.
    fn report_unconfirmed(&self, rate_limit: &SnapshotRateLimit) {
        let inventory = &self.archiver.inventory;
        let has_searched = rate_limit.next_member_search > Instant::now();
        let member = {
            let catalog = inventory.catalog.borrow();
            let base = catalog.unconfirmed_last_base(self.recording.timeline);
            base.and_then(|base| catalog.member_of(&base)).filter(|_| has_searched)
        };
        let warning = member.map(|member| {
            message![
                "the latest states may be wrong: their base is from member {member}, and no other \
                 member is available to confirm it",
                hint = "follow runbook archive-stale.md"
            ]
            .with_id("archive-base-unconfirmed")
        });
        Concern::UnconfirmedBase.report(&inventory.status, warning);
    }

    /// Downloads a snapshot, charges it to the rate limit, and passes its users to the recording.
    pub(super) async fn take_snapshot(
        &self,
        rate_limit: &mut SnapshotRateLimit,
        failures: u32,
        reason: BaseReason,
    ) -> Result<Snapshot, Fatal> {
        let member = self.choose_member(reason, failures).await?;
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
        let catalog = self.archiver.inventory.catalog.borrow();
        let reason = catalog.why_base_is_due(timeline, policy.period, now);
        let store = &self.archiver.inventory.store;
        let has_new_key = store.key_ids().first().is_some_and(|key| {
            catalog.needs_base_for_key(timeline, *key) && store.check_has_any_key(&catalog).is_ok()
        });
        let for_further_member = match catalog.dispute(timeline) {
            Some(dispute) => (!dispute.is_pending).then_some(BaseReason::Dispute),
            None => catalog.unconfirmed_last_base(timeline).map(|_| BaseReason::Confirmation),
        };
        let may_search = rate_limit.next_member_search <= Instant::now();
        reason
            .or(has_new_key.then_some(BaseReason::NewKey))
            .or(for_further_member.filter(|_| may_search))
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
        if reason.is_some_and(BaseReason::needs_further_member)
            && self.further_member(failures).await?.is_none()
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
        let snapshot = self.take_snapshot(rate_limit, failures, reason).await?;
        let source = BaseSource::of(&snapshot, reason, inventory, &self.recording).await;
        let encoded = snapshot.into_base(settings, &loader.scratch).await?;
        drop(disk);
        // Verify that the snapshot belongs to this timeline: if the primary was restored before the
        // snapshot, the feed cannot catch up.
        self.recording.catch_up().await;
        if let Some(source) = source {
            source.record(inventory, &encoded.base).await;
        }
        upload_base(&self.archiver, encoded, reason).await;
        if matches!(reason, BaseReason::Gap | BaseReason::Handover) {
            rate_limit.double_gap_pause(Instant::now());
        }
        Ok(())
    }
}
