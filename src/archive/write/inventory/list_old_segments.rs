//! Lists the old segments, which the other listings skip, to notice if one of them was deleted or
//! overwritten. IO.
//!
//! The old segments are those in the catalog's chains of runs. They are listed in log order, one
//! batch at a time, and the listing starts over after the last batch. The position is saved in a
//! file, so that an instance that restarts often still reaches every segment.

use std::path::Path;

use etcd_syncer_base::exit::Fatal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::known_objects::Inventory;
use super::listing_budget::ListingBudget;
use crate::object::{Object, Timeline};
use crate::run::Run;
use crate::span::Span;
use crate::summary::{Chain, PAGE_OBJECTS};
use crate::write::state_file::StateFile;

const FILE: &str = "listing-progress.json";

/// A place in the archive's segments. Positions sort by timeline, and then in log order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Position {
    timeline: Timeline,
    index: u64,
    time: u64,
}

impl Position {
    fn start_of(run: &Object<Run>) -> Self {
        Self { timeline: run.timeline, index: run.content.after.0, time: run.content.first_time.0 }
    }

    fn end_of(run: &Object<Run>) -> Self {
        Self { timeline: run.timeline, index: run.content.last.0, time: run.content.time.0 }
    }
}

/// The content of `FILE`.
#[derive(Default, Serialize, Deserialize)]
struct ListingProgress {
    /// The end of the last batch that was listed.
    listed_until: Option<Position>,
}

/// Consecutive runs of one chain that are listed together. A batch fills at least one page of a
/// listing, unless it reaches the end of its chain.
struct Batch {
    span: Span,
    end: Position,
    segments: usize,
}

impl Batch {
    /// Returns the first batch that starts after `position`, or the very first batch for `None`.
    ///
    /// A run that has grown since it was listed is skipped until the listing starts over. The last
    /// run keeps growing, so the listing would otherwise never get past it.
    fn first_after(chains: &[Chain], position: Option<Position>) -> Option<Self> {
        chains.iter().find_map(|chain| {
            let unlisted = chain.runs.iter();
            let mut unlisted = unlisted.skip_while(|run| Some(Position::start_of(run)) <= position);
            let first = unlisted.next()?;
            let mut last = first;
            let mut segments = first.content.segments as usize;
            while segments < PAGE_OBJECTS
                && let Some(next) = unlisted.next()
            {
                segments += next.content.segments as usize;
                last = next;
            }
            Some(Self { span: first.span_through(last), end: Position::end_of(last), segments })
        })
    }
}

pub(super) struct OldSegmentLister<'a> {
    inventory: &'a Inventory,
    file: StateFile,
    progress: ListingProgress,
    /// The time at which the previous batch was listed, or else at which this lister was created. A
    /// restart therefore causes no additional listing.
    idle_since: Instant,
}

impl<'a> OldSegmentLister<'a> {
    pub(super) fn new(inventory: &'a Inventory, spool_directory: &Path) -> Self {
        let consequence = "the archive's listing starts over";
        let file = StateFile::new(spool_directory.join(FILE), &inventory.store, consequence);
        Self { inventory, progress: file.load(), file, idle_since: Instant::now() }
    }

    /// Lists the next batch, if enough time has passed since the previous batch for the number of
    /// its segments.
    pub(super) async fn list_next_if_due(&mut self) -> Result<(), Fatal> {
        let chains = self.inventory.catalog.borrow().all_chains();
        let batch = Batch::first_after(&chains, self.progress.listed_until)
            .or_else(|| Batch::first_after(&chains, None));
        let is_due = |batch: &Batch| {
            self.idle_since.elapsed() >= ListingBudget::time_to_list(batch.segments)
        };
        let Some(batch) = batch.filter(is_due) else {
            return Ok(());
        };
        self.inventory.refresh_span(batch.span).await?;
        self.idle_since = Instant::now();
        self.progress.listed_until = Some(batch.end);
        self.file.save(&self.progress);
        Ok(())
    }
}
