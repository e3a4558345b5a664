//! The task that polls the primary and the store while this instance has no log to archive. It
//! finds out whether a watch can be opened, and whether another instance records. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::detect_other_instances::{OtherInstances, SeenSegment};
use crate::catalog::Catalog;
use crate::object::{Object, Timeline};
use crate::range::Head;
use crate::run::Run;
use crate::segment_timing::SEGMENT_STEP_MAX;
use crate::write::archiver::Archiver;
use crate::write::primary::CurrentPrimary;
use crate::write::status::Task;

const POLL_EVERY: Duration = Duration::from_secs(3);
/// The deadline for a poll's listing. A store that hangs must not keep the primary from being
/// polled.
const LISTED_WITHIN: Duration = Duration::from_secs(3);

pub(super) struct InstancePoller {
    pub(super) archiver: Arc<Archiver>,
    pub(super) primary: Arc<dyn CurrentPrimary>,
    /// The poller's result. `None` while the primary does not respond.
    pub(super) others: watch::Sender<Option<OtherInstances>>,
}

impl InstancePoller {
    pub(super) async fn run(self) {
        let started = Instant::now();
        let mut responded_at = started;
        loop {
            let known = *self.others.borrow();
            let observed = self.observe(known, started).await;
            self.others.send_replace(observed.as_ref().ok().copied());
            if observed.is_ok() {
                responded_at = Instant::now();
            }
            // With a learner, only a long outage of the primary is reported here, because
            // replication already reports a short one.
            if observed.is_ok()
                || !self.archiver.setup.has_learner
                || responded_at.elapsed() > SEGMENT_STEP_MAX
            {
                let observed = observed.map_err(|error| self.archiver.complete_hints(error));
                Task::Primary.report(&self.archiver.inventory.status, observed);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Polls once: lists the new segments if necessary, reads the primary's position, and returns
    /// `known` updated with both.
    async fn observe(
        &self,
        known: Option<OtherInstances>,
        started: Instant,
    ) -> Result<OtherInstances, Fatal> {
        let inventory = &self.archiver.inventory;
        let mut is_still_overdue = false;
        if let Some(known) = known {
            let cluster = known.head.cluster;
            let is_overdue = known.is_overdue(Instant::now()) && !known.is_recorder_missing;
            let seen = self.last_seen_segment(cluster);
            let mut is_listed = true;
            // Each listing is billed, so an instance that relies on another instance does not list
            // until the other's next segment is due.
            if is_overdue || known.recorded().is_none() || inventory.own_watch().is_some() {
                is_listed =
                    timeout(LISTED_WITHIN, self.list_new_segments(cluster)).await == Ok(true);
            }
            is_still_overdue = is_overdue && self.last_seen_segment(cluster) == seen;
            self.report_unknown_recorder(
                is_still_overdue && !is_listed && known.recorded().is_some(),
            );
        }
        // The instance's other tasks report a store that fails.
        let is_fully_listed = is_still_overdue && inventory.refresh().await.is_ok();
        let head = self.primary.head().await?;
        let now = Instant::now();
        let mut others =
            known.filter(|known| known.head.cluster == head.cluster).unwrap_or_else(|| {
                OtherInstances::new(head, self.has_recent_segment(head.cluster), now)
            });
        let seen = self
            .last_seen_segment(head.cluster)
            .filter(|seen| seen.at >= started)
            .filter(|seen| !is_ahead_of_primary(&inventory.catalog.borrow(), seen.timeline, head));
        others.observe(seen, head, self.is_stored(head), now);
        // An instance that has never reached the store assumes that no other instance records. It
        // does not watch an empty primary, which may have lost the data that the archive has.
        let may_be_alone = is_still_overdue && !inventory.is_listed() && head.revision.0 > 1;
        others.is_recorder_missing |= (is_fully_listed || may_be_alone) && others.is_overdue(now);
        Ok(others)
    }

    fn report_unknown_recorder(&self, is_unknown: bool) {
        let error = message![
            "it is unknown whether another instance still archives: its next segment is overdue, \
             and the store cannot be listed"
        ];
        let result =
            if is_unknown { Err(error.with_id("archive-recorder-unknown")) } else { Ok(()) };
        Task::OtherInstance.report(&self.archiver.inventory.status, result);
    }

    /// Lists the new segments of the timeline that another instance most likely records, usually
    /// with one request. Returns false if the listing fails.
    async fn list_new_segments(&self, cluster: ClusterId) -> bool {
        let inventory = &self.archiver.inventory;
        let Some(newest) = self.newest_foreign_segment(cluster) else {
            return true;
        };
        // This instance's watch ends at the other instance's next base, so the bases are listed
        // too.
        let is_watching = inventory.own_watch().is_some();
        let listed = inventory.list_new_segments(newest, is_watching).await;
        listed
            .inspect_err(|error| tracing::debug!(%error, "cannot look for other instances"))
            .is_ok()
    }

    /// Returns the last segment of the cluster's timeline that another instance most likely
    /// records.
    fn newest_foreign_segment(&self, cluster: ClusterId) -> Option<Object<Run>> {
        let inventory = &self.archiver.inventory;
        let own = inventory.own_watch();
        let seen_timeline = self.last_seen_segment(cluster).map(|seen| seen.timeline);
        let catalog = inventory.catalog.borrow();
        let foreign = catalog
            .segments
            .iter()
            .filter(|segment| segment.timeline.cluster == cluster && Some(segment.timeline) != own);
        let newest = foreign
            .max_by_key(|segment| (Some(segment.timeline) == seen_timeline, segment.content.time));
        catalog.segments_of(newest?.timeline).next_back().copied()
    }

    fn last_seen_segment(&self, cluster: ClusterId) -> Option<SeenSegment> {
        let seen_at = self.archiver.inventory.foreign_segment_seen_at.borrow();
        let of_cluster = seen_at.iter().filter(|(timeline, _)| timeline.cluster == cluster);
        // While a watch replaces a log that is not steady yet, both have new segments.
        let seen = of_cluster.map(|(timeline, at)| SeenSegment { timeline: *timeline, at: *at });
        seen.max_by_key(|seen| (seen.at, seen.timeline.feed))
    }

    /// Returns true if a segment in the store reaches the primary's position.
    fn is_stored(&self, head: Head) -> bool {
        let catalog = self.archiver.inventory.catalog.borrow();
        catalog.segments.iter().any(|segment| {
            let position = if segment.timeline.is_watch() {
                head.revision.0.unsigned_abs()
            } else {
                head.index.0
            };
            segment.timeline.cluster == head.cluster
                && segment.content.last.0 >= position
                && !is_ahead_of_primary(&catalog, segment.timeline, head)
        })
    }

    fn has_recent_segment(&self, cluster: ClusterId) -> bool {
        let now = self.archiver.settings.clock.now();
        let newest = self.newest_foreign_segment(cluster);
        newest.is_some_and(|segment| now.since(segment.content.time) < SEGMENT_STEP_MAX)
    }
}

/// Returns true for a watch that has later revisions than the primary. Such a watch was recorded
/// before the primary lost data.
fn is_ahead_of_primary(catalog: &Catalog, timeline: Timeline, head: Head) -> bool {
    let last = catalog.segments_of(timeline).next_back();
    timeline.is_watch()
        && last.is_some_and(|last| last.content.last.0 > head.revision.0.unsigned_abs())
}

impl Drop for InstancePoller {
    fn drop(&mut self) {
        Task::Primary.clear(&self.archiver.inventory.status);
        Task::OtherInstance.clear(&self.archiver.inventory.status);
    }
}
