//! Lists the store, or a part of it, and applies the differences to the inventory. Also updates the
//! inventory after a failed read. IO.
//!
//! Other tasks upload and delete objects while a listing runs. `refresh_part` therefore copies the
//! catalog's part before it lists, compares the listing with that copy, and applies only the
//! differences. Replacing the catalog with the listing would undo the other tasks' changes.

use std::sync::atomic::Ordering;

use etcd_syncer_base::exit::Fatal;
use tokio::time::Instant;

use super::known_objects::Inventory;
use super::listing_budget::ListingScope;
use crate::catalog::Catalog;
use crate::coverage::Coverage;
use crate::fold::{FoldedRuns, UNFOLDED_SEGMENTS};
use crate::object::{Base, Content, Object, Timeline};
use crate::read_error::{Obstacle, ReadError};
use crate::run::Run;
use crate::span::Span;
use crate::write::status::Concern;

/// The number of segments in `ListingScope::Newest`. These segments are never folded.
const NEWEST_SEGMENTS: usize = 50;
const _: () = assert!(NEWEST_SEGMENTS < UNFOLDED_SEGMENTS);

/// The objects that one listing covers. Every listing includes all notes.
#[derive(Clone, Copy, Debug)]
enum ListedPart {
    /// The whole archive. The chains of runs are not listed, but taken from the catalog or from the
    /// summaries.
    AllTimelines,
    /// The segments in the span, and the bases of the span's timeline without their long-term
    /// copies.
    Span(Span),
}

impl ListedPart {
    fn includes_base(self, base: &Object<Base>) -> bool {
        match self {
            Self::AllTimelines => true,
            Self::Span(span) => base.timeline == span.timeline && !base.is_long_term,
        }
    }

    fn includes_run(self, run: &Object<Run>) -> bool {
        match self {
            Self::AllTimelines => true,
            Self::Span(span) => match run.segment() {
                Some(segment) => span.contains(&segment),
                None => span.encloses(&run.span()),
            },
        }
    }
}

/// Returns the span from the start of the run to the end of its timeline.
fn span_from(run: &Object<Run>) -> Span {
    Span { until: None, ..run.span() }
}

impl Inventory {
    /// Lists the segments from `known` on, usually with one request. If another process has stored
    /// new segments, they are added to the catalog. With `with_bases`, the timeline's bases and the
    /// notes are then listed too.
    pub(crate) async fn list_new_segments(
        &self,
        known: Object<Run>,
        with_bases: bool,
    ) -> Result<(), Fatal> {
        let span = span_from(&known);
        let listed = self.store.list_span(span).await?;
        // Only unknown segments are added. The known segments keep their tags, so that a later
        // listing still notices an overwritten object.
        let new = self.unknown_segments(&listed);
        let is_new = self.record_foreign_segments(&new);
        if is_new {
            self.catalog.send_modify(|catalog| catalog.extend(new));
        }
        if is_new && with_bases {
            self.refresh_span(span).await?;
        }
        Ok(())
    }

    /// Returns the listed single segments that the catalog has neither on their own nor in a folded
    /// run.
    fn unknown_segments(&self, listed: &Catalog) -> Catalog {
        let known = self.catalog.borrow();
        let folded = FoldedRuns::of(&known);
        let mut unknown = Catalog::default();
        for run in &listed.segments {
            if !run.is_folded() && !known.segments.contains(run) && folded.containing(run).is_none()
            {
                unknown.segments.insert(*run);
                unknown.tags.insert(run.id(), listed.tag_of(run.id()));
            }
        }
        unknown
    }

    /// Records the current time for each timeline in which another process has stored one of the
    /// new segments. Returns true if there is such a timeline. The first listing does not count,
    /// because all of its segments are new.
    fn record_foreign_segments(&self, new: &Catalog) -> bool {
        if !self.is_listed() {
            return false;
        }
        let own = *self.uploading.borrow();
        let seen: Vec<_> = new
            .unfolded_segments()
            .filter(|segment| own != Some(*segment))
            .map(|segment| (segment.timeline, Instant::now()))
            .collect();
        let is_new = !seen.is_empty();
        self.foreign_segment_seen_at.send_modify(|all| all.extend(seen));
        is_new
    }

    /// Returns the span of the segments that follow the timeline's last usable base.
    fn span_since_base(&self, timeline: Timeline) -> Span {
        let catalog = self.catalog.borrow();
        let range = catalog.last_usable_range(timeline);
        let index = range.map(|range| range.last_base().content.index).unwrap_or_default();
        let first = catalog.segments_of(timeline).find(|run| run.content.last >= index);
        let after = first.map_or(index, |run| run.content.after.min(index));
        Span::after_index(timeline, after)
    }

    /// Returns the span of the timeline's last `NEWEST_SEGMENTS` segments, and of any later ones.
    fn newest_span(&self, timeline: Timeline) -> Span {
        let catalog = self.catalog.borrow();
        let first = catalog.segments_of(timeline).nth_back(NEWEST_SEGMENTS);
        first.map_or(Span::whole(timeline), span_from)
    }

    /// Lists all timelines, and updates the catalog.
    pub(crate) async fn refresh(&self) -> Result<(), Fatal> {
        self.refresh_and_charge_budget(ListedPart::AllTimelines, ListingScope::AllTimelines).await
    }

    /// Lists one scope of the timeline, and updates the catalog.
    pub(crate) async fn refresh_scope(
        &self,
        timeline: Timeline,
        scope: ListingScope,
    ) -> Result<(), Fatal> {
        let part = match scope {
            ListingScope::Newest => ListedPart::Span(self.newest_span(timeline)),
            ListingScope::SinceBase => ListedPart::Span(self.span_since_base(timeline)),
            ListingScope::AllTimelines => ListedPart::AllTimelines,
        };
        self.refresh_and_charge_budget(part, scope).await
    }

    /// Lists the span, and updates the catalog, without charging the budget. The folded runs in the
    /// span are replaced with their single segments.
    pub(super) async fn refresh_span(&self, span: Span) -> Result<(), Fatal> {
        self.refresh_part(ListedPart::Span(span)).await.map(drop)
    }

    /// Adds the states that `find` reports to `lost`. They count only after a listing of all
    /// timelines, because an instance that was passive knows only a part of the recent objects.
    pub(crate) async fn add_losses(
        &self,
        find: impl Fn(&Catalog) -> Coverage,
    ) -> Result<(), Fatal> {
        if !find(&self.catalog.borrow()).is_empty() {
            self.refresh().await?;
            let losses = find(&self.catalog.borrow());
            self.lost.send_modify(|lost| lost.extend(losses));
        }
        Ok(())
    }

    /// Updates the inventory after a failed read. Returns `Ok` if the caller can try again at once,
    /// usually because the object is now marked as unusable. Otherwise returns the error.
    pub(crate) async fn handle_read_failure(&self, failure: ReadError) -> Result<(), Fatal> {
        match failure.obstacle() {
            Obstacle::Damaged(_) | Obstacle::Undecidable(_) | Obstacle::Cold(_) => {
                self.record_failure(&failure).await?;
                self.save_verdicts().await
            }
            Obstacle::NeedsValues => Ok(()),
            Obstacle::Missing => {
                self.record_failure(&failure).await?;
                self.refresh().await.and(Err(failure.error))
            }
            Obstacle::NoKey | Obstacle::Unavailable | Obstacle::Local => Err(failure.error),
        }
    }

    /// Marks the object of a failed read as unusable. If the object is a segment in a folded run,
    /// the run is unfolded first, so that its other segments stay usable.
    pub(crate) async fn record_failure(&self, failure: &ReadError) -> Result<(), Fatal> {
        let _listing = self.listing_lock.read().await;
        if let Some(span) = &failure.span {
            self.unfold(**span).await?;
        }
        self.mark_unusable(failure).await;
        Ok(())
    }

    /// Lists each folded run that overlaps the span, which replaces the run with its segments.
    async fn unfold(&self, span: Span) -> Result<(), Fatal> {
        let folded = || {
            let catalog = self.catalog.borrow();
            let mut runs = catalog.segments_of(span.timeline);
            runs.find(|run| run.is_folded() && run.span().overlaps(&span)).map(Object::span)
        };
        while let Some(of_run) = folded() {
            self.refresh_span(of_run).await?;
        }
        Ok(())
    }

    /// Folds the catalog's segments into runs. While a listing is in progress, this does nothing
    /// and returns false, because the listing will compare its result with the runs as they were at
    /// its start.
    pub(super) fn fold(&self) -> bool {
        let Ok(_exclusive) = self.listing_lock.try_write() else {
            return false;
        };
        // The catalog describes the same objects afterwards, so no task needs to wake.
        self.catalog.send_if_modified(|catalog| {
            catalog.fold();
            false
        });
        true
    }

    /// Lists the part, and postpones the next listing of `scope` according to the part's size.
    async fn refresh_and_charge_budget(
        &self,
        part: ListedPart,
        scope: ListingScope,
    ) -> Result<(), Fatal> {
        let objects = self.refresh_part(part).await?;
        self.budget.send_modify(|budget| budget.record_listing(scope, objects, Instant::now()));
        Ok(())
    }

    async fn list_part(&self, part: ListedPart, known: &Catalog) -> Result<Catalog, Fatal> {
        let ListedPart::Span(span) = part else {
            return self.store.list_summarised(known).await;
        };
        let mut listed = self.store.list_span(span).await?;
        listed.extend(self.store.list_bases(span.timeline).await?);
        listed.extend(self.store.list_notes().await?);
        Ok(listed)
    }

    /// Lists the part, and applies the differences to the catalog. Returns the number of objects
    /// that the part covers, including the segments in skipped chains.
    async fn refresh_part(&self, part: ListedPart) -> Result<usize, Fatal> {
        let _listing = self.listing_lock.read().await;
        let before = self.known_part(part);
        let mut listed = self.list_part(part, &before).await?;
        let damage = self.read_overwritten(&before, &listed).await?;
        // Compare with `before` instead of the current catalog, to keep the uploads and deletions
        // that have happened during the listing.
        let gone = before.without(&listed);
        let mut added = listed.without(&before);
        let count = listed.count_objects();
        let new = Catalog {
            bases: added.bases.clone(),
            long_term: added.long_term.clone(),
            ..self.unknown_segments(&added)
        };
        self.record_foreign_segments(&new);
        self.flag_suspect_objects(part, &listed, &new);
        let changed = before.segments_of_changed_runs(&listed);
        if !changed.is_empty() {
            self.unchecked.send_modify(|all| all.segments.extend(changed));
        }
        self.is_listed.store(true, Ordering::Relaxed);
        added.tags = std::mem::take(&mut listed.tags);
        added.read_summaries = std::mem::take(&mut listed.read_summaries);
        let update = |known: &mut Catalog| {
            let own = *self.timeline.borrow();
            for base in
                gone.bases.intersection(&known.bases).filter(|base| Some(base.timeline) == own)
            {
                tracing::warn!(event = "base-missing", %base, "a base has disappeared");
            }
            known.remove(&gone);
            known.extend_around_runs(added);
        };
        if gone.has_objects() {
            self.update_and_track_losses(update);
        } else {
            self.catalog.send_modify(update);
        }
        if matches!(part, ListedPart::AllTimelines) {
            self.all_listed_at.send_replace(Some(Instant::now()));
        }
        for failure in &damage {
            self.mark_unusable(failure).await;
        }
        Ok(count)
    }

    /// Warns of unencrypted objects in an encrypted archive, and queues another writer's new
    /// encrypted objects for reading. Their names prove nothing, because anyone who can write to
    /// the store can give a forged object a name with a valid checksum.
    fn flag_suspect_objects(&self, part: ListedPart, listed: &Catalog, new: &Catalog) {
        let warning = listed.plain_warning();
        if warning.is_some() || matches!(part, ListedPart::AllTimelines) {
            Concern::PlainObjects.report(&self.status, warning);
        }
        if self.store.is_encrypted() && self.is_listed() && self.timeline.borrow().is_some() {
            let foreign = new.without(&self.catalog.borrow());
            self.unchecked.send_modify(|all| all.extend(foreign));
        }
    }

    /// Returns a copy of the catalog's objects that a listing of the part should show.
    fn known_part(&self, part: ListedPart) -> Catalog {
        let known = self.catalog.borrow();
        let bases = known.bases.iter().filter(|base| part.includes_base(base));
        let long_term = known.long_term.iter().filter(|base| part.includes_base(base));
        let segments = known.segments.iter().filter(|run| part.includes_run(run));
        Catalog {
            bases: bases.copied().collect(),
            segments: segments.copied().collect(),
            long_term: long_term.copied().collect(),
            notes: &known.notes - &self.unsaved_verdicts.borrow(),
            tags: known.tags.clone(),
            read_summaries: known.read_summaries.clone(),
            ..Catalog::default()
        }
    }

    /// Reads the known objects whose tags have changed. Returns a failure for each of them that is
    /// damaged or cold.
    async fn read_overwritten(
        &self,
        before: &Catalog,
        listed: &Catalog,
    ) -> Result<Vec<ReadError>, Fatal> {
        let mut damage = Vec::new();
        for base in listed.bases.iter().chain(&listed.long_term) {
            damage.extend(self.read_if_overwritten(*base, listed).await?);
        }
        let known = listed.segments.intersection(&before.segments);
        for segment in Vec::from_iter(known.filter_map(Object::segment)) {
            damage.extend(self.read_if_overwritten(segment, listed).await?);
        }
        Ok(damage)
    }

    async fn read_if_overwritten<C: Content>(
        &self,
        object: Object<C>,
        listed: &Catalog,
    ) -> Result<Option<ReadError>, Fatal> {
        let known = self.catalog.borrow().tags.get(&object.id()).copied();
        if known.is_none() || known.as_ref() == listed.tags.get(&object.id()) {
            return Ok(None);
        }
        match self.store.check(object).await {
            Ok(()) => Ok(None),
            Err(failure) if failure.obstacle() == Obstacle::NoKey => Ok(None),
            Err(failure)
                if matches!(failure.obstacle(), Obstacle::Damaged(_) | Obstacle::Cold(_)) =>
            {
                Ok(Some(failure))
            }
            Err(failure) => Err(failure.error),
        }
    }
}
