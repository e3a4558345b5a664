//! The task that uploads the bases which were saved in the spool's directory during an outage of
//! the store, and links their timelines. IO.

use std::io::ErrorKind;

use etcd_syncer_base::exit::Fatal;

use super::close_gap_before_watch::find_gap;
use super::record_base_source::BaseSource;
use super::upload_base::{RETRY_AFTER, until_stored, upload_base};
use super::validate_and_encode::{BaseError, BaseSettings};
use crate::base_schedule::BaseReason;
use crate::write::archiver::Archiver;
use crate::write::inventory::Inventory;
use crate::write::spool::SpooledBase;
use crate::write::timelines::Linker;

/// The limit for the attempts to link a spooled base. Later bases wait for that link, so a lasting
/// error must not block them.
const LINK_ATTEMPTS: u32 = 5;

/// Uploads, links and removes each spooled base, the oldest first. None of these steps needs the
/// primary.
pub(crate) async fn upload_spooled_bases(archiver: &Archiver) {
    let mut waiting = archiver.spooled_bases.subscribe();
    while let Ok(Some(spooled)) =
        waiting.wait_for(|all| !all.is_empty()).await.map(|all| all.first().cloned())
    {
        until_stored(&archiver.inventory, || upload_spooled(archiver, &spooled)).await;
        // The file is removed only after the linking, so that a restarted instance repeats that
        // step.
        link_spooled(archiver, &spooled).await;
        if let Err(error) = spooled.remove() {
            tracing::warn!(%error, "cannot remove the base in --data-dir");
        }
        archiver.spooled_bases.send_modify(|all| all.retain(|other| *other != spooled));
    }
}

/// Links the base's timeline. If the primary is lost, there is no recording whose maintenance would
/// do so.
async fn link_spooled(archiver: &Archiver, spooled: &SpooledBase) {
    let mut linker = Linker::new(archiver, spooled.timeline, None);
    for attempt in 1..=LINK_ATTEMPTS {
        let Err(error) = linker.link().await else {
            return;
        };
        let timeline = spooled.timeline;
        tracing::warn!(%error, %timeline, attempt, "cannot link the timeline of a kept base");
        archiver.inventory.sleep_unless_recovered(RETRY_AFTER * attempt).await;
    }
}

/// Uploads one base, unless it is obsolete. The file may be the only copy of the primary, so it is
/// discarded after an error only if a retry cannot help.
async fn upload_spooled(archiver: &Archiver, spooled: &SpooledBase) -> Result<(), Fatal> {
    let Archiver { inventory, loader, .. } = archiver;
    let timeline = spooled.timeline;
    archiver.uploader.upload_all().await?;
    inventory.refresh().await?;
    inventory.store_pending_link(timeline).await?;
    let is_replaced = !archiver.spooled_bases.borrow().contains(spooled);
    if is_replaced || is_obsolete(inventory, spooled) {
        return Ok(());
    }
    let settings = BaseSettings {
        timeline,
        is_first: true,
        gap: find_gap(inventory, loader, timeline).await,
        encoder: inventory.encoder().await?,
    };
    let disk = loader.disk.lock().await;
    let prepared = match spooled.open() {
        Ok(snapshot) => snapshot.into_base(settings, &loader.scratch).await,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(BaseError::Unusable(loader.scratch.failed(&error)))
        }
        Err(error) => Err(BaseError::Disk(loader.scratch.failed(&error))),
    };
    drop(disk);
    match prepared {
        Ok(encoded) => {
            if let Some(source) = BaseSource::of_spooled_base(archiver, timeline) {
                source.record(inventory, &encoded.base).await;
            }
            upload_base(archiver, encoded, BaseReason::Gap).await;
        }
        Err(BaseError::Disk(error)) => return Err(error),
        Err(BaseError::Unusable(error)) => {
            tracing::error!(%error, "discarding the base in --data-dir, which may leave a gap");
        }
    }
    Ok(())
}

/// Returns true if the store already has a base of the timeline, or if the watch has ended and a
/// later base supersedes it.
fn is_obsolete(inventory: &Inventory, spooled: &SpooledBase) -> bool {
    let has_ended = inventory.own_watch() != Some(spooled.timeline);
    let catalog = inventory.catalog.borrow();
    let is_stored = catalog.has_base(spooled.timeline);
    is_stored || has_ended && catalog.has_superseded(spooled.timeline, spooled.time)
}
