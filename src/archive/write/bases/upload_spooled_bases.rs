//! The task that uploads the bases which were saved in the spool's directory during an outage of
//! the store, and links their timelines. IO.

use std::io::ErrorKind;

use etcd_syncer_base::exit::Fatal;

use super::close_gap_before_watch::find_gap;
use super::upload_base::{RETRY_AFTER, until_stored, upload_base};
use super::validate_and_encode::{BaseError, Description};
use crate::base_schedule::BaseReason;
use crate::write::archiver::Archiver;
use crate::write::inventory::Inventory;
use crate::write::spool::KeptBase;
use crate::write::timelines::Linker;

/// Later bases wait for the link of a kept base, so a lasting error must not block them.
const LINK_ATTEMPTS: u32 = 5;

/// Needs no primary.
pub(crate) async fn upload_kept_bases(archiver: &Archiver) {
    let mut waiting = archiver.kept_bases.subscribe();
    while let Ok(Some(kept)) =
        waiting.wait_for(|all| !all.is_empty()).await.map(|all| all.first().cloned())
    {
        until_stored(&archiver.inventory, || upload_kept(archiver, &kept)).await;
        // The file stays until then, so that a restarted instance repeats this step.
        link_kept(archiver, &kept).await;
        if let Err(error) = kept.remove() {
            tracing::warn!(%error, "cannot remove the base in --data-dir");
        }
        archiver.kept_bases.send_modify(|all| all.retain(|other| *other != kept));
    }
}

/// If the primary is lost, no recording will link the timeline.
async fn link_kept(archiver: &Archiver, kept: &KeptBase) {
    let mut linker = Linker::new(archiver, kept.timeline, None);
    for attempt in 1..=LINK_ATTEMPTS {
        let Err(error) = linker.link().await else {
            return;
        };
        let timeline = kept.timeline;
        tracing::warn!(%error, %timeline, attempt, "cannot link the timeline of a kept base");
        archiver.inventory.pause(RETRY_AFTER * attempt).await;
    }
}

/// The file may be the only copy of the primary, so it is given up only if a retry cannot help.
async fn upload_kept(archiver: &Archiver, kept: &KeptBase) -> Result<(), Fatal> {
    let Archiver { inventory, loader, .. } = archiver;
    let timeline = kept.timeline;
    archiver.uploader.upload_all().await?;
    inventory.refresh().await?;
    inventory.announce(timeline).await?;
    let is_replaced = !archiver.kept_bases.borrow().contains(kept);
    if is_replaced || is_obsolete(inventory, kept) {
        return Ok(());
    }
    let description = Description {
        timeline,
        is_first: true,
        seam: find_gap(inventory, loader, timeline).await,
        encoder: inventory.encoder().await?,
    };
    let disk = loader.disk.lock().await;
    let prepared = match kept.open() {
        Ok(snapshot) => snapshot.into_base(description, &loader.scratch).await,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(BaseError::Unusable(loader.scratch.failed(&error)))
        }
        Err(error) => Err(BaseError::Disk(loader.scratch.failed(&error))),
    };
    drop(disk);
    match prepared {
        Ok(fetched) => upload_base(archiver, fetched, BaseReason::Gap).await,
        Err(BaseError::Disk(error)) => return Err(error),
        Err(BaseError::Unusable(error)) => {
            tracing::error!(%error, "discarding the base in --data-dir, which may leave a gap");
        }
    }
    Ok(())
}

fn is_obsolete(inventory: &Inventory, kept: &KeptBase) -> bool {
    let has_ended = inventory.own_watch() != Some(kept.timeline);
    let catalog = inventory.catalog.borrow();
    let is_stored = catalog.bases_of(kept.timeline).next().is_some();
    is_stored || has_ended && catalog.has_superseded(kept.timeline, kept.time)
}
