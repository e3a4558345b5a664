//! Joins a timeline with the other timelines of the same history, which the other feed or another
//! instance has recorded. IO.

use std::collections::BTreeSet;

use etcd_syncer_base::exit::Fatal;
use itertools::Itertools as _;
use tokio::time::timeout;

use crate::catalog::Catalog;
use crate::note::{Course, Link, Relation};
use crate::object::{Base, Object, Timeline};
use crate::range::Range;
use crate::read::is_same_history;
use crate::read_error::ReadError;
use crate::write::archiver::Archiver;
use crate::write::recording::{Recording, STOPPED_AFTER};

pub(crate) struct Linker<'a> {
    pub(super) archiver: &'a Archiver,
    pub(super) timeline: Timeline,
    /// The timeline's running recording. With `None`, only the timeline's stored objects are used.
    recording: Option<&'a Recording>,
    unrelated: BTreeSet<Mismatch>,
    /// The base from which this linker has last determined a predecessor.
    pub(super) examined: Option<Object<Base>>,
}

/// A group that has turned out to belong to another history.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Mismatch {
    group: Timeline,
    /// The comparison is repeated if two members contradict the timeline's first base later on.
    was_contradicted: bool,
}

impl<'a> Linker<'a> {
    pub(crate) fn new(
        archiver: &'a Archiver,
        timeline: Timeline,
        recording: Option<&'a Recording>,
    ) -> Self {
        Self { archiver, timeline, recording, unrelated: BTreeSet::new(), examined: None }
    }

    /// Compares the timeline with each candidate, and stores a join for each candidate that has the
    /// same history.
    pub(super) async fn join_all(&mut self) -> Result<(), Fatal> {
        let inventory = &self.archiver.inventory;
        while self.has_candidate() {
            let earlier = inventory.catalog.borrow().clone();
            // The wait is limited, because the primary may be lost. A match is certain without the
            // primary's latest writes, and only a mismatch needs them.
            let has_caught_up = timeout(STOPPED_AFTER, self.catch_up()).await.is_ok();
            self.archiver.uploader.upload_all().await?;
            let later = inventory.catalog.borrow().clone();
            let other =
                self.next_candidate(&earlier).and_then(|other| earlier.last_usable_range(other));
            let own = later
                .last_usable_range(self.timeline)
                .filter(|range| self.recording.is_none() || later.reaches_end_of_log(range))
                .map(|range| later.without_contradicted(range));
            let Some((own, other)) = own.zip(other) else {
                break;
            };
            if later.are_joined(self.timeline, other.timeline()) {
                continue;
            }
            match self.matches(&own, &other).await {
                Ok(true) => {
                    // A cluster that was restored to the latest state, under the old cluster ID,
                    // has the same history.
                    let link = Link {
                        relation: Relation::Restored,
                        predecessor: other.timeline(),
                        time: own.first.content.time,
                        course: Course::Continues,
                    };
                    for note in later.links_of_returned_primary(self.timeline, link) {
                        inventory.store_note(note).await?;
                    }
                    let join = later.join_of(self.timeline, other.timeline());
                    inventory.store_note(join).await?;
                }
                Ok(false) if has_caught_up => {
                    self.unrelated.insert(self.mismatch_with(&later, other.timeline()));
                }
                Ok(false) => self.catch_up().await,
                Err(failure) => inventory.handle_read_failure(failure).await?,
            }
        }
        Ok(())
    }

    fn mismatch_with(&self, catalog: &Catalog, other: Timeline) -> Mismatch {
        let first = catalog.bases_of(self.timeline).next();
        Mismatch {
            group: catalog.group_of(other),
            was_contradicted: first
                .is_some_and(|first| catalog.standings()[first].is_contradicted()),
        }
    }

    async fn catch_up(&self) {
        if let Some(recording) = self.recording {
            recording.catch_up().await;
        }
    }

    /// Returns true if both ranges record the same history.
    async fn matches(&self, own: &Range<'_>, other: &Range<'_>) -> Result<bool, ReadError> {
        let loader = &self.archiver.loader;
        if self.recording.is_some() {
            return is_same_history(loader, own, other).await;
        }
        // Either of two stored timelines may be ahead. However, a timeline that is behind although
        // it began after the other's end belongs to a cluster that has gone back to old data.
        for [ahead, behind] in [[own, other], [other, own]] {
            if behind.start_time() <= ahead.until && is_same_history(loader, ahead, behind).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns true while a timeline remains to be compared.
    pub(super) fn has_candidate(&self) -> bool {
        self.next_candidate(&self.archiver.inventory.catalog.borrow()).is_some()
    }

    /// Returns the next timeline of the same cluster to compare. One of the two groups must contain
    /// a watch, because two logs never overlap, and only a link connects them.
    fn next_candidate(&self, catalog: &Catalog) -> Option<Timeline> {
        let own = self.timeline;
        let has_watch =
            |member| catalog.members_of(member).iter().any(|timeline| timeline.is_watch());
        let is_candidate = |other: &Timeline| {
            other.cluster == own.cluster
                && !catalog.are_joined(*other, own)
                && !self.unrelated.contains(&self.mismatch_with(catalog, *other))
                && (has_watch(own) || has_watch(*other))
        };
        let first = catalog.bases_of(own).next()?;
        catalog.bases.iter().map(|base| base.timeline).dedup().find(is_candidate)?;
        let ranges = catalog.usable_ranges();
        let ends = catalog.ends(&ranges).into_iter();
        let mut ends: Vec<_> = ends.map(Range::timeline).collect();
        // A spooled base may reach the store only after its cluster has been replaced.
        if self.recording.is_none() {
            ends.extend(catalog.ends_at(first.content.time));
        }
        ends.into_iter().find(is_candidate)
    }
}
