//! Uploads an encoded base, and retries until the store accepts it. IO.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;

use super::validate_and_encode::EncodedBase;
use crate::base_schedule::BaseReason;
use crate::encoding::StoredSegment;
use crate::write::archiver::Archiver;
use crate::write::inventory::Inventory;
use crate::write::status::Task;

pub(super) const RETRY_AFTER: Duration = Duration::from_secs(4);

/// Uploads the base's backlog and then the base, and adds both to the inventory.
pub(super) async fn upload_base(archiver: &Archiver, encoded: EncodedBase, reason: BaseReason) {
    let EncodedBase { base, file, backlog } = encoded;
    let inventory = &archiver.inventory;
    let store = inventory.store.patient();
    for StoredSegment { segment, content } in &backlog {
        let tag = until_stored(inventory, || store.put_segment(segment, content)).await;
        inventory.add(&segment.to_string(), segment.bytes, tag);
    }
    let tag = until_stored(inventory, || store.put_base(&base, &file)).await;
    inventory.add(&base.to_string(), base.bytes, tag);
    archiver.uploader.request_upload();
    let revision = base.content.revision.0;
    tracing::info!(
        event = "base-stored",
        revision,
        bytes = base.bytes,
        reason = reason.describe(),
        "archived a base"
    );
}

/// Repeats `put` until it succeeds. It never gives up, because another snapshot would cost the
/// primary more.
pub(super) async fn until_stored<T, F: Future<Output = Result<T, Fatal>>>(
    inventory: &Inventory,
    put: impl Fn() -> F,
) -> T {
    let mut wait = RETRY_AFTER;
    loop {
        if let Some(stored) = Task::Base.report(&inventory.status, put().await) {
            return stored;
        }
        inventory.sleep_unless_recovered(wait).await;
        wait = (wait * 2).min(RETRY_AFTER * 8);
    }
}
