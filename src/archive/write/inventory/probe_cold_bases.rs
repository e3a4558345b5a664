//! Reads one byte of a few bases, to notice that a bucket's lifecycle rule has moved them to cold
//! storage, or that they are readable again. IO.

use std::collections::BTreeSet;

use super::known_objects::Inventory;
use crate::object::Timeline;
use crate::read_error::Obstacle;

/// Probes the newest base, and one further base that changes with each round. Long-term bases are
/// not probed, because they may be cold on purpose.
pub(super) async fn probe_cold_bases(inventory: &Inventory, timeline: Timeline, round: usize) {
    let probed = {
        let catalog = inventory.catalog.borrow();
        let ancestry = catalog.ancestry(timeline);
        let own = catalog.bases.iter().filter(|base| ancestry.contains(&base.timeline));
        let bases = Vec::from_iter(own);
        let in_turn = bases.get(round % bases.len().max(1)).copied();
        let newest = catalog.bases_of(timeline).next_back();
        BTreeSet::from_iter(newest.into_iter().chain(in_turn).copied())
    };
    for base in probed {
        match inventory.store.probe(base).await {
            Ok(()) => inventory.mark_readable(&base),
            Err(failure) if matches!(failure.obstacle(), Obstacle::Cold(_)) => {
                inventory.mark_unusable(&failure).await;
            }
            // The listing and the verification report a missing object and a failing store.
            Err(failure) => tracing::debug!(error = %failure.error, "cannot probe a base"),
        }
    }
}
