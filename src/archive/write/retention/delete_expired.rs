//! Deletes expired objects, and warns of a much shorter retention before it takes effect. A full
//! store makes such a retention apply early, as far as the uploads need. Deleting needs no upload,
//! so it also works in a full store. IO.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;
use tokio::time::Instant;

use crate::catalog::Catalog;
use crate::note::Note;
use crate::object::{Base, Object, Timeline};
use crate::policy::Policy;
use crate::read_error::{Obstacle, ReadError};
use crate::retention::Retention;
use crate::run::count_segments;
use crate::write::archiver::Archiver;
use crate::write::inventory::{Inventory, ListingScope};
use crate::write::recording::Recording;
use crate::write::reload_encryption_keys::CHECK_KEYS_EVERY;
use crate::write::status::{Concern, Task};

const EXPIRE_EVERY: Duration = Duration::from_secs(3600);
const RETRY_AFTER: Duration = Duration::from_secs(300);
/// While a shorter policy is delayed and the store is full, at most one base with its log is
/// deleted in this time.
const FREE_SPACE_EVERY: Duration = Duration::from_secs(30);

pub(crate) struct Expiry<'a> {
    archiver: &'a Archiver,
    recording: &'a Recording,
    /// The time of the next run.
    pub(crate) due: Instant,
    /// True if a much shorter policy is configured, but not in force yet.
    is_shorter_policy_delayed: bool,
    /// The base that was found intact before a deletion which then failed. A retry need not
    /// download this base again.
    checked_base: Option<Object<Base>>,
}

impl<'a> Expiry<'a> {
    pub(crate) fn new(archiver: &'a Archiver, recording: &'a Recording) -> Self {
        Self {
            archiver,
            recording,
            due: Instant::now(),
            is_shorter_policy_delayed: false,
            checked_base: None,
        }
    }

    /// Applies the retention if a run is due, and schedules the next run. A failure causes only a
    /// warning, because the bucket may be locked, and the backup is complete anyway.
    pub(crate) async fn run_if_due(&mut self) {
        if Instant::now() < self.due {
            return;
        }
        // Nothing is deleted while a key is missing, because the remaining objects could not be
        // verified. The status already reports the missing key.
        let Inventory { store, catalog, .. } = &*self.archiver.inventory;
        if store.check_has_all_keys(&catalog.borrow()).is_err() {
            self.due = Instant::now() + CHECK_KEYS_EVERY;
            return;
        }
        let result = self.expire().await;
        let in_force = self.archiver.retention(self.recording.timeline).policy;
        let mut pause = EXPIRE_EVERY.min(in_force.period / 2);
        if result.is_err() {
            pause = pause.min(RETRY_AFTER);
        } else if self.is_shorter_policy_delayed {
            pause = pause.min(FREE_SPACE_EVERY);
        }
        self.due = Instant::now() + pause;
        let warning = result.err().map(|error| {
            let text = message![
                "cannot apply the retention: ",
                error,
                hint = "if the store deletes old objects itself, set --archive-retention=off"
            ];
            text.with_id("archive-expiry-failed")
        });
        Concern::Expiry.report(&self.archiver.inventory.status, warning);
    }

    async fn expire(&mut self) -> Result<(), Fatal> {
        while let Err(failure) = self.apply_policy().await {
            self.archiver.inventory.handle_read_failure(failure).await?;
        }
        self.archiver.inventory.store.remove_partial_files().await
    }

    async fn apply_policy(&mut self) -> Result<(), ReadError> {
        let Some(own) = self.find_own_timeline().await? else {
            return Ok(());
        };
        let archiver = self.archiver;
        let in_force = archiver.retention(own);
        let configured = Retention { policy: archiver.settings.policy, ..in_force };
        self.is_shorter_policy_delayed = in_force.policy != configured.policy;
        let notice = self
            .is_shorter_policy_delayed
            .then(|| self.shorter_policy_warning(own, in_force.policy, configured));
        Concern::ShortenedRetention.report(&archiver.inventory.status, notice);
        let mut expired = self.find_expired(own, in_force).await?;
        if expired.has_objects() {
            self.check_oldest_remaining_base(own, &expired).await?;
        }
        // A locked bucket refuses a deletion in every round. The long-term bases are therefore
        // deleted separately, and errors are returned only after the other steps.
        let long_term = Catalog {
            long_term: std::mem::take(&mut expired.long_term),
            notes: expired.notes.clone(),
            ..Catalog::default()
        };
        let log_result = self.delete_oldest_first(expired).await;
        let long_term_result = self.delete_oldest_first(long_term).await;
        if log_result.is_ok() {
            self.checked_base = None;
        }
        if self.is_shorter_policy_delayed {
            self.free_space(own, configured).await?;
        } else {
            self.store_policy_note(own, configured).await?;
        }
        Ok(log_result.and(long_term_result)?)
    }

    /// Deletes the objects in parts, the oldest first. In a locked bucket, this deletes the objects
    /// whose lock has expired.
    async fn delete_oldest_first(&self, mut expired: Catalog) -> Result<(), Fatal> {
        while expired.has_objects() {
            let part = expired.oldest_part();
            self.delete(&part).await?;
            expired.remove(&part);
        }
        Ok(())
    }

    /// Returns the warning that says which states the configured policy will delete, and when.
    fn shorter_policy_warning(
        &self,
        own: Timeline,
        earlier: Policy,
        configured: Retention,
    ) -> Message {
        let expired = self.archiver.inventory.catalog.borrow().expired(own, configured);
        let times = expired.bases.iter().map(|base| base.content.time);
        let times = times.chain(expired.segments.iter().map(|segment| segment.content.time));
        let mut parts = Vec::new();
        if let Some((from, until)) = times.minmax().into_option() {
            parts.push(format!("the states from {from} to {until}"));
        }
        if !expired.long_term.is_empty() {
            parts.push(pluralize(expired.long_term.len(), "long-term base"));
        }
        if parts.is_empty() {
            parts.push("the states that are too old by then".to_owned());
        }
        let what = parts.join(" and ");
        let wait = self.archiver.retention_delay.remaining().as_secs();
        let time = Timestamp((configured.now.0 / 1000 + wait) * 1000);
        let policy = configured.policy;
        let is_keep_removed = policy.keep.is_none() && !earlier.keep.is_none();
        let removed = if is_keep_removed { " without --archive-keep" } else { "" };
        let text = message![
            "{policy}{removed} is much shorter than before, and will delete {what} at {time}, or \
             sooner if the store reports that it is full",
            hint = "if that is a mistake, restart the instance with {earlier}",
            hint = message![
                "to apply it at once, run ",
                self.archiver.retention_delay.confirming_command(),
                " on the instance's host"
            ]
        ];
        text.with_id("archive-retention-shortened")
    }

    /// Returns the expired objects. If there are any, the newest objects of their timelines are
    /// listed first, because those could show that another cluster still needs the expired objects.
    async fn find_expired(&self, own: Timeline, retention: Retention) -> Result<Catalog, Fatal> {
        let inventory = &self.archiver.inventory;
        let expired = inventory.catalog.borrow().expired(own, retention);
        if !expired.has_objects() {
            return Ok(expired);
        }
        inventory.refresh_scope(own, ListingScope::Newest).await?;
        for timeline in expired.timelines().into_iter().filter(|timeline| *timeline != own) {
            inventory.refresh_scope(timeline, ListingScope::Newest).await?;
        }
        Ok(inventory.catalog.borrow().expired(own, retention))
    }

    /// Reads the oldest base that will remain after the deletion. No base is deleted unless that
    /// base is still intact, or in cold storage.
    async fn check_oldest_remaining_base(
        &mut self,
        own: Timeline,
        expired: &Catalog,
    ) -> Result<(), ReadError> {
        let Inventory { store, catalog, .. } = &*self.archiver.inventory;
        let remaining = {
            let catalog = catalog.borrow();
            let ancestry = catalog.ancestry(own);
            let ranges = catalog.ranges_without(&catalog.defective());
            let mut bases = ranges.into_iter().flat_map(|range| range.bases);
            bases
                .find(|base| ancestry.contains(&base.timeline) && !expired.bases.contains(base))
                .copied()
        };
        let Some(base) =
            remaining.filter(|_| !expired.bases.is_empty() && remaining != self.checked_base)
        else {
            return Ok(());
        };
        match store.patient().check(base).await {
            Err(failure) if !matches!(failure.obstacle(), Obstacle::Cold(_)) => {
                return Err(failure);
            }
            Ok(()) | Err(_) => self.checked_base = Some(base),
        }
        Ok(())
    }

    async fn delete(&self, part: &Catalog) -> Result<(), Fatal> {
        self.archiver.inventory.delete(part).await?;
        let base = part.bases.iter().chain(&part.long_term).join(" ");
        let segments = count_segments(&part.segments);
        tracing::info!(event = "archive-expired", base, segments, "deleted expired objects");
        Ok(())
    }

    /// Deletes the oldest part that the delayed policy has expired, if uploads fail because the
    /// store is full. It deletes no more than the uploads need, because the shorter policy may
    /// still be a typo.
    async fn free_space(&mut self, own: Timeline, configured: Retention) -> Result<(), ReadError> {
        let Inventory { store, status, .. } = &*self.archiver.inventory;
        let is_failing =
            [Task::Upload, Task::Base].iter().any(|task| status.borrow().errors.contains_key(task));
        if !(store.take_was_full() && is_failing) {
            return Ok(());
        }
        let part = self.find_expired(own, configured).await?.oldest_part();
        if part.has_objects() {
            self.check_oldest_remaining_base(own, &part).await?;
            self.delete(&part).await?;
            // Only a refusal after this deletion calls for another one.
            store.take_was_full();
        }
        Ok(())
    }

    /// Stores a note of the configured policy, and deletes the notes of longer policies.
    async fn store_policy_note(
        &self,
        timeline: Timeline,
        configured: Retention,
    ) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        let policy = configured.policy;
        let noted = inventory.catalog.borrow().noted_policies(timeline, configured.now);
        if !noted.values().contains(&policy) {
            inventory.store_note(Note::Retention { timeline, policy }).await?;
        }
        let longer = noted.iter().filter(|(_, other)| policy.union(**other) != policy);
        let outdated = longer.map(|(note, _)| *note);
        inventory.delete_notes(outdated.collect()).await
    }

    /// Returns the timeline whose history the retention applies to. That is the recorded timeline,
    /// unless it has no base, which a full store may have refused. A timeline with the same learner
    /// is then used instead.
    async fn find_own_timeline(&self) -> Result<Option<Timeline>, ReadError> {
        let last_bases = {
            let catalog = self.archiver.inventory.catalog.borrow();
            if catalog.has_base(self.recording.timeline) {
                return Ok(Some(self.recording.timeline));
            }
            let ranges = catalog.usable_ranges();
            catalog.ends(&ranges).iter().map(|end| *end.last_base()).collect_vec()
        };
        let Some(learner) = self.recording.learner else {
            return Ok(None);
        };
        for base in last_bases {
            if base.timeline.cluster == self.recording.timeline.cluster
                && self.archiver.loader.load(base).await?.membership.has_ever_had(learner)
            {
                return Ok(Some(base.timeline));
            }
        }
        Ok(None)
    }
}
