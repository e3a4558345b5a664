//! Reads the objects of other processes once, to find those that are damaged or forged. A listing
//! cannot show what happened to them while no instance was running. IO.

use std::time::Duration;

use itertools::Itertools as _;
use tokio::time::sleep;

use super::inventory::Inventory;
use crate::catalog::Catalog;
use crate::object::{Content, Object};
use crate::read_error::Obstacle;

/// An instance that keeps crashing does not download the archive each time.
const START_AFTER: Duration = Duration::from_secs(300);
const RETRY_AFTER: Duration = Duration::from_secs(60);

pub(super) async fn run(inventory: &Inventory) {
    tokio::join!(check_earlier(inventory), check_added(inventory));
}

async fn check_added(inventory: &Inventory) {
    let mut waiting = inventory.unchecked.subscribe();
    while waiting.wait_for(Catalog::has_objects).await.is_ok() {
        let added = inventory.unchecked.send_replace(Catalog::default());
        for segment in added.segments {
            check(inventory, segment).await;
        }
        for base in added.bases.into_iter().chain(added.long_term) {
            check(inventory, base).await;
        }
    }
}

async fn check_earlier(inventory: &Inventory) {
    sleep(START_AFTER).await;
    let own = loop {
        if let Some(own) = *inventory.timeline.borrow() {
            break own;
        }
        sleep(START_AFTER).await;
    };
    let ancestry = inventory.catalog.borrow().ancestry(own);
    let long_term = inventory.catalog.borrow().long_term.clone();
    for base in long_term
        .iter()
        .filter(|base| ancestry.contains(&base.timeline))
    {
        check(inventory, *base).await;
    }
    for timeline in ancestry {
        let bases = inventory
            .catalog
            .borrow()
            .bases_of(timeline)
            .rev()
            .copied()
            .collect_vec();
        for base in bases {
            check(inventory, base).await;
        }
        let segments = inventory
            .catalog
            .borrow()
            .segments_of(timeline)
            .rev()
            .copied()
            .collect_vec();
        for segment in segments {
            check(inventory, segment).await;
        }
    }
}

/// The listing reports an object that is missing.
async fn check<C: Content>(inventory: &Inventory, object: Object<C>) {
    while let Err(failure) = inventory.store.check(object).await {
        // Long-term bases may be cold. The probes find any other cold base, and thereby its log.
        if let Obstacle::Cold(_) = failure.obstacle {
            return;
        }
        if failure.obstacle != Obstacle::Unavailable {
            return inventory.mark_unusable(&failure);
        }
        tracing::warn!(error = %failure.error, "cannot check an archived object, retrying");
        inventory.pause(RETRY_AFTER).await;
    }
}
