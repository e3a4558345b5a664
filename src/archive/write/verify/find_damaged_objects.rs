//! The task that reads the objects of other processes once, to find damaged or forged objects. A
//! listing cannot show everything that has happened to an object while no instance was running. IO.

use std::cmp::Reverse;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::catalog::Catalog;
use crate::object::{Base, Content, Object, Timeline};
use crate::read_error::{Obstacle, ReadError};
use crate::run::{Run, count_segments};
use crate::segment_timing::UPLOAD_EVERY;
use crate::write::archiver::Archiver;
use crate::write::inventory::Inventory;
use crate::write::state_file::StateFile;

/// The delay before the first pass, so that an instance that keeps crashing does not download the
/// archive each time.
const START_AFTER: Duration = Duration::from_secs(300);
const RETRY_AFTER: Duration = Duration::from_secs(60);
const FILE: &str = "reading-progress.json";

/// The saved progress of a pass over the old objects. The times are milliseconds of the instance's
/// clock.
#[derive(Default, Serialize, Deserialize)]
struct CheckProgress {
    /// An unfinished pass has read the objects that are dated after this time.
    unread_until: Option<u64>,
    /// The end of the last pass, if that pass has finished.
    finished_at: Option<u64>,
}

enum StoredObject {
    Base(Object<Base>),
    Run(Object<Run>),
}

impl StoredObject {
    fn time(&self) -> Timestamp {
        match self {
            Self::Base(base) => base.content.time,
            Self::Run(run) => run.content.time,
        }
    }
}

pub(crate) async fn find_damaged_objects(archiver: &Archiver) {
    tokio::join!(check_old_objects(archiver), check_added_objects(&archiver.inventory));
}

/// Reads the objects that the listings add to `Inventory::unchecked`.
async fn check_added_objects(inventory: &Inventory) {
    let mut waiting = inventory.unchecked.subscribe();
    while waiting.wait_for(Catalog::has_objects).await.is_ok() {
        let added = inventory.unchecked.send_replace(Catalog::default());
        for run in added.segments {
            check_run(inventory, run).await;
        }
        for base in added.bases.into_iter().chain(added.long_term) {
            check(inventory, base, |failure| failure).await;
        }
    }
}

/// Finishes the pass of the previous process, and then makes one complete pass.
async fn check_old_objects(archiver: &Archiver) {
    let inventory = &archiver.inventory;
    let path = archiver.directory.join(FILE);
    let file = StateFile::new(path, &inventory.store, "the archive's check starts over");
    sleep(START_AFTER).await;
    let mut progress: CheckProgress = file.load();
    if let Some(until) = progress.unread_until {
        progress = run_pass(archiver, &file, Timestamp(until)).await;
    }
    if let Some(finished_at) = progress.finished_at {
        let pause = pause_between_passes(&inventory.catalog.borrow());
        let elapsed = archiver.settings.clock.now().since(Timestamp(finished_at));
        sleep(pause.saturating_sub(elapsed)).await;
    }
    run_pass(archiver, &file, Timestamp(u64::MAX)).await;
}

/// Returns the time in which an instance uploads as many segments as the archive's chains have.
/// However often an instance restarts, its passes thus read no more segments than it uploads.
/// Meanwhile, a listing finds an overwritten segment, because a summary has a checksum of each
/// segment's ETag and size.
fn pause_between_passes(catalog: &Catalog) -> Duration {
    let chains = catalog.all_chains();
    let segments = count_segments(chains.iter().flat_map(|chain| &chain.runs));
    UPLOAD_EVERY.saturating_mul(u32::try_from(segments).unwrap_or(u32::MAX))
}

/// Reads the objects that are dated up to `until`, the newest first.
async fn run_pass(archiver: &Archiver, file: &StateFile, until: Timestamp) -> CheckProgress {
    let inventory = &archiver.inventory;
    let own = wait_until_active(inventory).await;
    let objects = objects_of_history(&inventory.catalog.borrow(), own);
    for object in objects.iter().filter(|object| object.time() <= until) {
        wait_until_active(inventory).await;
        file.save(&CheckProgress { unread_until: Some(object.time().0), finished_at: None });
        match object {
            StoredObject::Base(base) => check(inventory, *base, |failure| failure).await,
            StoredObject::Run(run) => check_run(inventory, *run).await,
        }
    }
    let finished =
        CheckProgress { unread_until: None, finished_at: Some(archiver.settings.clock.now().0) };
    file.save(&finished);
    finished
}

/// Waits until this instance records, and returns its timeline.
async fn wait_until_active(inventory: &Inventory) -> Timeline {
    loop {
        if let Some(own) = *inventory.timeline.borrow() {
            return own;
        }
        sleep(START_AFTER).await;
    }
}

/// Returns the bases and runs of the timeline and its ancestors, the newest first.
fn objects_of_history(catalog: &Catalog, own: Timeline) -> Vec<StoredObject> {
    let ancestry = catalog.ancestry(own);
    let bases = catalog.bases.iter().chain(&catalog.long_term);
    let bases = bases.filter(|base| ancestry.contains(&base.timeline));
    let runs = catalog.segments.iter();
    let runs = runs.filter(|run| ancestry.contains(&run.timeline));
    let objects =
        bases.copied().map(StoredObject::Base).chain(runs.copied().map(StoredObject::Run));
    objects.sorted_by_key(|object| Reverse(object.time())).collect()
}

async fn check_run(inventory: &Inventory, run: Object<Run>) {
    let segments = loop {
        match inventory.store.list_run(&run).await {
            Ok(segments) => break segments,
            Err(error) => wait_for_retry(inventory, &error).await,
        }
    };
    for segment in segments {
        check(inventory, segment, |failure| failure.in_segment(segment)).await;
    }
}

/// Reads one object, and records it as a gap if it is damaged. `locate` adds a segment's position
/// to the failure. A missing object is ignored, because the listing reports it.
async fn check<C: Content>(
    inventory: &Inventory,
    object: Object<C>,
    locate: impl Fn(ReadError) -> ReadError,
) {
    while let Err(failure) = inventory.store.check(object).await {
        let error = match failure.obstacle() {
            Obstacle::Unavailable => failure.error,
            Obstacle::Damaged(_) => match inventory.record_failure(&locate(failure)).await {
                Ok(()) => return,
                Err(error) => error,
            },
            // Long-term bases may be cold on purpose. `probe_cold_bases` reports any other cold
            // base, and a rule that makes segments cold affects their base too.
            Obstacle::Cold(_)
            | Obstacle::Missing
            | Obstacle::NoKey
            | Obstacle::Undecidable(_)
            | Obstacle::NeedsValues
            | Obstacle::Local => return,
        };
        wait_for_retry(inventory, &error).await;
    }
}

async fn wait_for_retry(inventory: &Inventory, error: &Fatal) {
    tracing::warn!(%error, "cannot check an archived object, retrying");
    inventory.sleep_unless_recovered(RETRY_AFTER).await;
}
