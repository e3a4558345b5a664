//! The state of one run: the clusters, the faults in effect, and the operator's last choice.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use etcd_syncer_daemon::Current;
use etcd_syncer_fakes::fake_etcd::store::Store;
use etcd_syncer_fakes::fake_etcd::{FakeEtcd, Member};
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::reserved;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::network::{Cut, Injection};
use crate::world::Site;

pub(super) const STREAM: &str = "default";
pub(super) const BOTH: [Site; 2] = [Site::A, Site::B];

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) started: Instant,
    pub(super) directory: PathBuf,
    pub(super) has_hooks: bool,
    pub(super) clusters: [FakeEtcd; 2],
    state: Mutex<State>,
    violations: Mutex<Vec<String>>,
}

pub(super) struct State {
    /// The site that an operator has chosen last. No process can read this.
    pub(super) chosen: Site,
    pub(super) chosen_at: Instant,
    /// The site that was emptied or restored since the last complete pair.
    pub(super) damaged: Option<Site>,
    /// The history that the chosen site has lost by an accident, until the clients move on.
    pub(super) erased: Option<Store>,
    /// False from an accident until a rejoin renews the primary's `open`. An abort can complete a
    /// pair too, but leaves the claims in earlier backups valid.
    pub(super) has_rejoined: bool,
    /// The chosen site's `open`, if a client has deleted it during the guard. An instance may write
    /// it back once.
    pub(super) deleted_open: Option<Vec<u8>>,
    /// Idle time that only the time of day shows.
    pub(super) skipped: Duration,
    pub(super) faults: VecDeque<Injection>,
    pub(super) cuts: Vec<Cut>,
    pub(super) healed_at: Instant,
    /// Cancelled by a reboot of the instances' hosts.
    pub(super) power: CancellationToken,
    pub(super) instances: Vec<Current>,
}

impl World {
    pub(super) fn new(seed: u64, directory: PathBuf, has_hooks: bool) -> Arc<Self> {
        let started = Instant::now();
        let version = if seed.is_multiple_of(3) { "3.5.33" } else { "3.6.14" };
        let state = State {
            chosen: Site::A,
            chosen_at: started,
            damaged: None,
            erased: None,
            has_rejoined: true,
            deleted_open: None,
            skipped: Duration::ZERO,
            faults: VecDeque::new(),
            cuts: Vec::new(),
            healed_at: started,
            power: CancellationToken::new(),
            instances: Vec::new(),
        };
        Arc::new(Self {
            seed,
            started,
            directory,
            has_hooks,
            clusters: [0xa, 0xb].map(|id| FakeEtcd::start(id, version)),
            state: Mutex::new(state),
            violations: Mutex::default(),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.try_lock().unwrap()
    }

    pub(super) fn violations(&self) -> MutexGuard<'_, Vec<String>> {
        self.violations.try_lock().unwrap()
    }

    pub(super) fn chosen(&self) -> Site {
        self.state().chosen
    }

    pub(super) fn cluster(&self, site: Site) -> MutexGuard<'_, Member> {
        self.clusters[site as usize].lock()
    }
}

pub(super) fn name(site: Site) -> &'static str {
    site.name()
}

/// True for a standby that was set up at `site`, also during its promotion.
pub(super) fn is_standby_at(cluster: &Member, site: Site) -> bool {
    let record = cluster.value(&reserved::checkpoint_key(STREAM));
    let record = record.map(|bytes| StreamRecord::decode(&bytes).unwrap());
    cluster.value(&reserved::site_key(STREAM)) == Some(name(site).into())
        && record
            .is_some_and(|record| !record.promotion().is_some_and(|promotion| promotion.is_open()))
}
