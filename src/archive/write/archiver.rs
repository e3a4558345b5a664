//! The state that the archive's tasks share for as long as the process runs. IO.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::time::{Clock, Timestamp};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::delay_shorter_retention::RetentionDelay;
use super::inventory::Inventory;
use super::primary::{CurrentPrimary, SnapshotRateLimit};
use super::recording::Recording;
use super::spool::{SPOOL_DIRECTORY, Spool, SpooledBase, Uploader};
use super::status::ArchiveStatus;
use crate::object::Timeline;
use crate::policy::Policy;
use crate::read::Loader;
use crate::retention::Retention;
use crate::scratch::Scratch;
use crate::store::Store;

/// The archive's options.
#[derive(Clone, Debug)]
pub struct Settings {
    pub store: Store,
    pub policy: Policy,
    pub spool_bytes_max: u64,
    pub clock: Clock,
}

/// Describes what the instance does besides archiving.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// Without a learner, a watch need not wait for a log.
    pub has_learner: bool,
    /// Without a standby, there is no other instance to wait for.
    pub has_standby: bool,
}

/// The handle through which the tasks and the rest of the instance reach the archive.
pub struct Archiver {
    pub(super) settings: Settings,
    pub(super) setup: Setup,
    /// The learner's latest recording, which may have ended.
    pub(super) log: watch::Sender<Option<Recording>>,
    /// The cluster to watch while no log arrives. `None` if that cluster is unknown.
    pub(super) primary: watch::Sender<Option<Arc<dyn CurrentPrimary>>>,
    /// The connection options for the commands that an error suggests.
    connections: watch::Sender<Connections>,
    /// Limits the snapshots across timelines, so that many short timelines do not cause as many
    /// snapshots.
    pub(super) rate_limit: Mutex<SnapshotRateLimit>,
    /// The spool's directory.
    pub directory: PathBuf,
    pub(super) spool: Spool,
    /// The bases that wait in the spool's directory, the oldest first.
    pub(super) spooled_bases: watch::Sender<Vec<SpooledBase>>,
    pub(super) inventory: Arc<Inventory>,
    pub(super) loader: Loader,
    pub(super) uploader: Uploader,
    pub(super) retention_delay: RetentionDelay,
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.settings.store.fmt(f)
    }
}

impl Archiver {
    /// Opens the spool in `data_dir`. Nothing is uploaded until [`start`](super::start) is called,
    /// or [`run`](super::run) is polled.
    pub fn new(
        settings: Settings,
        data_dir: &Path,
        setup: Setup,
        status: watch::Sender<ArchiveStatus>,
    ) -> Result<Arc<Self>, Fatal> {
        let directory = data_dir.join(SPOOL_DIRECTORY);
        let scratch = Scratch::of_instance(data_dir.to_owned());
        let spool = Spool::start(directory.clone(), settings.spool_bytes_max, status.clone())?;
        let spooled_bases =
            SpooledBase::clean_up_and_list(&directory).map_err(|error| scratch.failed(&error))?;
        let retention_delay =
            RetentionDelay::new(data_dir).map_err(|error| scratch.failed(&error))?;
        status.send_modify(|status| status.keys = settings.store.key_ids());
        let inventory = Arc::new(Inventory::new(settings.store.clone(), status));
        Ok(Arc::new(Self {
            uploader: Uploader::new(spool.clone(), Arc::clone(&inventory)),
            spool,
            spooled_bases: watch::Sender::new(spooled_bases),
            inventory,
            loader: Loader::for_instance(settings.store.clone(), scratch),
            settings,
            directory,
            setup,
            log: watch::Sender::default(),
            primary: watch::Sender::default(),
            connections: watch::Sender::default(),
            rate_limit: Mutex::new(SnapshotRateLimit::new(Instant::now())),
            retention_delay,
        }))
    }

    /// Sets the cluster to watch while no log arrives. `primary` is `None` if that cluster is
    /// unknown.
    pub fn set_primary(&self, primary: Option<Arc<dyn CurrentPrimary>>, connections: Connections) {
        self.connections.send_replace(connections);
        self.primary.send_replace(primary);
    }

    /// Adds the instance's connection options to the commands that the error suggests.
    pub(super) fn complete_hints(&self, error: Fatal) -> Fatal {
        error.completed(&self.connections.borrow())
    }

    /// Returns the time for a record that arrives now. The time is rounded up, so that a restore
    /// never includes a write from after its target.
    pub(super) fn arrival_time(&self) -> Timestamp {
        Timestamp(self.settings.clock.now().0 + 1)
    }

    /// Converts an instant in the past to the time of the archive's clock.
    pub(super) fn time_of(&self, instant: Instant) -> Timestamp {
        self.settings.clock.now().minus(instant.elapsed())
    }

    /// Returns the retention that is in force.
    pub(super) fn retention(&self, own: Timeline) -> Retention {
        let now = self.settings.clock.now();
        let earlier = self.inventory.catalog.borrow().earlier_policy(own, now);
        Retention {
            policy: self.retention_delay.policy_in_force(self.settings.policy, earlier),
            now,
            stalled_for: self.uploader.stalled_for(),
        }
    }

    /// Syncs the spool to disk. `first` is 0, or the result of the previous call.
    pub async fn sync(&self, first: u64) -> Result<u64, Fatal> {
        self.spool.run(move |state| state.sync(first)).await
    }

    /// Uploads the rest of the spool before the process exits.
    pub async fn finish(&self) {
        self.uploader.finish().await;
    }
}
