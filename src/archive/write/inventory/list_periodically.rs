//! The task that lists the store in rounds. It notices the objects that were deleted, overwritten
//! or moved to cold storage, for example by an operator or by a bucket's lifecycle rule. IO.

use std::collections::BTreeSet;
use std::path::Path;

use etcd_syncer_base::exit::Fatal;
use tokio::time::Instant;

use super::known_objects::Inventory;
use super::list_old_segments::OldSegmentLister;
use super::listing_budget::ListingBudget;
use super::probe_cold_bases::probe_cold_bases;
use super::save_summaries::save_summaries;
use crate::note::Note;
use crate::object::{Base, Object, Timeline};
use crate::write::status::Task;

/// Runs a round after each pause, while this instance has a timeline. A successful round is
/// followed by a probe for cold bases.
pub(crate) async fn list_periodically(inventory: &Inventory, spool_directory: &Path) {
    let mut old_segments = OldSegmentLister::new(inventory, spool_directory);
    // The last base of the instance's range at the last successful round. A range without this base
    // is new.
    let mut known_base = None;
    for round in 0_usize.. {
        inventory.fold();
        // A new range calls for a listing of all timelines. Another instance's watch ends just
        // after the range begins, and the narrower scopes do not include that watch's last
        // segments.
        let range = bases_of_own_range(inventory);
        let is_new_range =
            !range.is_empty() && known_base.is_none_or(|base| !range.contains(&base));
        let objects = inventory.catalog.borrow().count_objects();
        // The first round comes soon, so that a short-lived process also leaves its summaries.
        let pause = ListingBudget::round_interval(if round == 0 { 0 } else { objects });
        inventory.sleep_unless_recovered(pause).await;
        let Some(timeline) = *inventory.timeline.borrow() else {
            continue;
        };
        let listed = run_round(inventory, &mut old_segments, timeline, is_new_range).await;
        if Task::Listing.report(&inventory.status, listed).is_some() {
            known_base = range.last().copied();
            probe_cold_bases(inventory, timeline, round).await;
        }
    }
}

/// Lists the widest scope that is due and the next batch of old segments, and then stores the new
/// verdicts and summaries.
async fn run_round(
    inventory: &Inventory,
    old_segments: &mut OldSegmentLister<'_>,
    timeline: Timeline,
    is_new_range: bool,
) -> Result<(), Fatal> {
    let known_links = links(inventory);
    let due = inventory.budget.borrow().widest_due(Instant::now());
    if let Some(scope) = due {
        inventory.refresh_scope(timeline, scope).await?;
    }
    // A new link or join of another instance refers to objects that the narrower scopes do not
    // include.
    if is_new_range || links(inventory) != known_links {
        inventory.refresh().await?;
    }
    old_segments.list_next_if_due().await?;
    inventory.save_verdicts().await?;
    save_summaries(inventory, timeline).await
}

/// Returns the catalog's notes that link or join timelines.
fn links(inventory: &Inventory) -> BTreeSet<Note> {
    let catalog = inventory.catalog.borrow();
    let is_link = |note: &Note| matches!(note, Note::Link { .. } | Note::Join { .. });
    catalog.notes.iter().copied().filter(is_link).collect()
}

/// Returns the bases of the instance's last usable range, or none if no other timeline has a base.
fn bases_of_own_range(inventory: &Inventory) -> Vec<Object<Base>> {
    let timeline = *inventory.timeline.borrow();
    let catalog = inventory.catalog.borrow();
    let range = timeline
        .filter(|own| catalog.bases.iter().any(|base| base.timeline != *own))
        .and_then(|own| catalog.last_usable_range(own));
    range.into_iter().flat_map(|range| range.bases).copied().collect()
}
