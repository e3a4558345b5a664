//! The task that ends the distrust of a member once that member has left the primary, and deletes
//! the verdicts of each distrust that has ended. IO.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use tokio::time::sleep;

use crate::trust::Distrust;
use crate::write::inventory::Inventory;
use crate::write::recording::Recording;

const CHECK_EVERY: Duration = Duration::from_secs(5);

pub(super) async fn end_distrust(inventory: &Inventory, recording: &Recording) {
    let cluster = recording.timeline.cluster;
    let mut attempted = BTreeSet::new();
    loop {
        sleep(CHECK_EVERY).await;
        clear_removed_members(inventory, recording).await;
        let ended = Vec::from_iter(inventory.catalog.borrow().ended_distrusts_in(cluster));
        for distrust in ended {
            // A locked bucket refuses the deletion. The verdicts then stay, and cancel each other.
            if attempted.insert(distrust)
                && let Err(error) = delete_verdicts(inventory, distrust).await
            {
                tracing::debug!(%error, "cannot delete the verdicts about a member");
            }
        }
    }
}

/// Queries the primary only while one of its members is distrusted.
async fn clear_removed_members(inventory: &Inventory, recording: &Recording) {
    let cluster = recording.timeline.cluster;
    let distrusts = Vec::from_iter(inventory.catalog.borrow().distrusts_in(cluster));
    if distrusts.is_empty() {
        return;
    }
    let Some(voters) = recording.snapshots.voters(cluster).await else {
        return;
    };
    for distrust in distrusts.iter().filter(|distrust| !voters.all.contains(&distrust.member)) {
        tracing::info!(member = %distrust.member, "a distrusted member has left the primary");
        inventory.add_verdict(distrust.cleared());
    }
}

/// In this order, no interruption makes the member distrusted again.
async fn delete_verdicts(inventory: &Inventory, distrust: Distrust) -> Result<(), Fatal> {
    inventory.save_verdicts().await?;
    inventory.delete_notes([distrust.distrusted()].into()).await?;
    inventory.delete_notes([distrust.cleared()].into()).await
}
