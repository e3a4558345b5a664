//! Takes the first snapshot of a watch although the store is unavailable, and saves it in the
//! spool. Only that snapshot has the revisions before the watch. By the time the store returns, the
//! primary may have compacted them, or may be lost. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use tokio::time::{Instant, timeout_at};

use super::record_base_source::BaseSource;
use super::take_bases::BaseWriter;
use super::upload_base::RETRY_AFTER;
use crate::base_schedule::BaseReason;
use crate::write::primary::SnapshotRateLimit;
use crate::write::spool::SpooledBase;

/// The store counts as unavailable if it has not accepted the first segment of a watch within this
/// time.
const FIRST_UPLOAD_WITHIN: Duration = Duration::from_secs(5);

impl BaseWriter {
    /// Returns once the store has accepted an upload, or the snapshot is saved.
    pub(super) async fn snapshot_if_store_is_down(&self, rate_limit: &mut SnapshotRateLimit) {
        let is_waiting = || {
            !self.archiver.inventory.catalog.borrow().has_base(self.recording.timeline)
                && !self.archiver.uploader.has_uploaded_since(self.recording.started)
        };
        let is_own = |spooled: &SpooledBase| spooled.timeline == self.recording.timeline;
        let is_spooled = self.archiver.spooled_bases.borrow().iter().any(is_own);
        if !self.recording.timeline.is_watch() || is_spooled {
            return;
        }
        let mut changes = self.archiver.inventory.catalog.subscribe();
        let mut due = rate_limit.next.max(self.recording.started + FIRST_UPLOAD_WITHIN);
        let mut failures = 0;
        while is_waiting() {
            if timeout_at(due, changes.changed()).await.is_ok() {
                continue;
            }
            match self.spool_snapshot(rate_limit, failures).await {
                Ok(()) => return,
                Err(error) => self.report_failure(error),
            }
            failures += 1;
            due = rate_limit.next.max(Instant::now() + RETRY_AFTER * failures.min(8));
        }
    }

    async fn spool_snapshot(
        &self,
        rate_limit: &mut SnapshotRateLimit,
        failures: u32,
    ) -> Result<(), Fatal> {
        let disk = self.archiver.loader.disk.lock().await;
        let snapshot = self.take_snapshot(rate_limit, failures, BaseReason::Gap).await?;
        let inventory = &self.archiver.inventory;
        let source = BaseSource::of(&snapshot, BaseReason::Gap, inventory, &self.recording).await;
        drop(disk);
        self.recording.catch_up().await;
        let archiver = Arc::clone(&self.archiver);
        let timeline = self.recording.timeline;
        let disk = Arc::clone(&archiver.loader.disk).lock_owned().await;
        let saving = tokio::task::spawn_blocking(move || {
            let _disk = disk;
            let failed = |error| archiver.loader.scratch.failed(&error);
            if let Some(source) = source {
                source.save_for_spooled_base(&archiver, timeline);
            }
            SpooledBase::save(&archiver.directory, timeline, &snapshot).map_err(failed)?;
            let spooled = SpooledBase::list(&archiver.directory).map_err(failed)?;
            archiver.spooled_bases.send_replace(spooled);
            Ok::<_, Fatal>(())
        });
        saving.await.map_err(|_| Fatal::panicked())??;
        rate_limit.double_gap_pause(Instant::now());
        tracing::info!(
            event = "base-kept",
            "keeping a base in --data-dir until the store accepts it"
        );
        Ok(())
    }
}
