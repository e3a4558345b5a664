//! Starts the archive's tasks that last as long as the process. IO.

use std::sync::Arc;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use tokio::runtime::Builder;
use tokio::time::sleep;

use super::archiver::Archiver;
use super::bases::upload_spooled_bases;
use super::feed::FeedSupervisor;
use super::inventory::list_periodically;
use super::reload_encryption_keys;
use super::status::Task;
use super::verify::{Verifier, find_damaged_objects};
use crate::segment_timing::UPLOAD_EVERY;

/// Starts the archive's tasks on their own thread. They compress and hash, which must not delay
/// replication.
pub fn start(archiver: &Arc<Archiver>) -> Result<(), Fatal> {
    let failed = |error| fatal![Cause::Failed, "cannot start archiving: {error}"];
    let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let running = run(Arc::clone(archiver));
    let thread = std::thread::Builder::new().name("archive".to_owned());
    thread.spawn(move || runtime.block_on(running)).map(drop).map_err(failed)
}

/// Runs the archive's tasks on the caller's runtime. Only `maintain_store` waits for a listing, so
/// a feed is recorded even while the store is unavailable.
pub async fn run(archiver: Arc<Archiver>) {
    let supervisor = FeedSupervisor::new(Arc::clone(&archiver));
    tokio::join!(
        supervisor.run(),
        reload_encryption_keys::run(&archiver.inventory),
        archiver.retention_delay.accept_confirmation(&archiver.inventory.status),
        archiver.uploader.run(),
        maintain_store(&archiver)
    );
}

/// Lists the archive, and then runs the tasks that need a listing. The first listing takes minutes
/// for an old archive without summaries.
async fn maintain_store(archiver: &Archiver) {
    let inventory = &archiver.inventory;
    while Task::Listing.report(&inventory.status, inventory.refresh().await).is_none() {
        sleep(UPLOAD_EVERY).await;
    }
    let verifier = Verifier::new(Arc::clone(inventory), archiver.loader.clone());
    tokio::join!(
        list_periodically(inventory, &archiver.directory),
        upload_spooled_bases(archiver),
        verifier.run(),
        find_damaged_objects(archiver),
    );
}
