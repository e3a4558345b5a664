//! Lists the runs that all other listings omit, one after another and without an end. IO.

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

/// Sorts in log order.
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

#[derive(Default, Serialize, Deserialize)]
struct ListingProgress {
    listed_until: Option<Position>,
}

/// Runs of one chain that fill at least one page of a listing, or reach the chain's end.
struct Batch {
    span: Span,
    end: Position,
    segments: usize,
}

impl Batch {
    /// Passes over a run that has grown since it was listed, which the last one always has.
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
    /// The end of the previous step, or the start. A restart therefore adds no listing.
    idle_since: Instant,
}

impl<'a> OldSegmentLister<'a> {
    pub(super) fn new(inventory: &'a Inventory, spool_directory: &Path) -> Self {
        let consequence = "the archive's listing starts over";
        let file = StateFile::new(spool_directory.join(FILE), &inventory.store, consequence);
        Self { inventory, progress: file.load(), file, idle_since: Instant::now() }
    }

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
