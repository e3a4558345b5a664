//! Finds and reports the states that the retention should still keep, but that can no longer be
//! restored. IO.

use crate::object::Timeline;
use crate::retention::Retention;
use crate::write::inventory::Inventory;
use crate::write::status::Concern;

/// Adds the losses from before this recording to `Inventory::lost`. The inventory notices later
/// losses as they happen. Returns false after a failure.
pub(crate) async fn find_earlier_losses(inventory: &Inventory, own: Timeline) -> bool {
    let added = inventory.add_losses(|catalog| catalog.evident_losses(own)).await;
    // The other tasks report an unavailable store.
    added.inspect_err(|error| tracing::debug!(%error, "cannot look for lost states")).is_ok()
}

/// Reports lost states until they are restorable again, or too old to be kept.
pub(crate) fn report_lost_history(inventory: &Inventory, own: Timeline, retention: Retention) {
    let Inventory { catalog, lost, status, .. } = inventory;
    let Retention { policy, now, .. } = retention;
    if !lost.borrow().is_empty() {
        let remaining = catalog.borrow().coverage(own);
        lost.send_modify(|lost| *lost = std::mem::take(lost).promised(&remaining, policy, now));
    }
    let loss = lost.borrow().loss();
    Concern::LostHistory.report(status, loss);
}
