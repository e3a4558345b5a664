//! The state of one run that all its parts share: the clusters, the processes and the faults in
//! effect.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use etcd_syncer_base::text::Side;
use etcd_syncer_fakes::fake_etcd::{FakeEtcd, Member};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep, sleep_until};

use crate::clients::Lock;
use crate::commands::Ending;
use crate::history::History;
use crate::instances::Service;
use crate::process::{Handle, Role};
use crate::scenario::{Scenario, Verb};
use crate::schedule::Schedule;

/// One of the two clusters, whatever its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Site {
    A,
    B,
}

pub(crate) struct Cut {
    pub(crate) site: Site,
    /// `None` for all processes.
    pub(crate) role: Option<Role>,
    pub(crate) until: Instant,
}

/// A run has one thread, so a lock that is taken already is a bug, and panics.
pub(crate) struct World {
    pub(crate) scenario: Scenario,
    pub(crate) started: Instant,
    pub(crate) directory: PathBuf,
    pub(crate) second_operator: UnboundedSender<Verb>,
    clusters: [FakeEtcd; 2],
    /// A replaced primary remains "the primary" until its failback has finished.
    primary: Mutex<Site>,
    state: Mutex<State>,
    history: Mutex<History>,
    violations: Mutex<Vec<String>>,
}

pub(crate) struct State {
    pub(crate) schedule: Schedule,
    pub(crate) cuts: Vec<Cut>,
    /// When the last fault ends.
    healed_at: Instant,
    /// When the instances' host is up again.
    pub(crate) boots_at: Instant,
    /// By id.
    pub(crate) processes: Vec<Handle>,
    pub(crate) services: Vec<Service>,
    /// True once the configuration has been converted to `sites`.
    pub(crate) has_sites: bool,
    pub(crate) running_commands: usize,
    /// How each command has ended.
    pub(crate) endings: Vec<Ending>,
    /// For the member id of each alarm, the process that raised it first.
    pub(crate) alarm_owners: BTreeMap<u64, usize>,
    /// By lease id.
    pub(crate) locks: BTreeMap<i64, Lock>,
    /// Makes the clients' keys, values and lease ids unique.
    pub(crate) serial: i64,
}

impl Site {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::A => "paris",
            Self::B => "berlin",
        }
    }

    pub(crate) fn of_url(url: &str) -> Self {
        [Self::A, Self::B].into_iter().find(|site| site.url() == url).unwrap()
    }

    pub(crate) fn url(self) -> &'static str {
        match self {
            Self::A => "http://a:2379",
            Self::B => "http://b:2379",
        }
    }
}

impl World {
    pub(crate) fn new(
        scenario: Scenario,
        directory: PathBuf,
        second_operator: UnboundedSender<Verb>,
    ) -> Arc<Self> {
        let started = Instant::now();
        let state = State {
            schedule: Schedule::default(),
            cuts: Vec::new(),
            healed_at: started,
            boots_at: started,
            processes: Vec::new(),
            services: Vec::new(),
            has_sites: false,
            running_commands: 0,
            endings: Vec::new(),
            alarm_owners: BTreeMap::new(),
            locks: BTreeMap::new(),
            serial: 0,
        };
        Arc::new(Self {
            clusters: [0xa, 0xb].map(|id| FakeEtcd::start(id, scenario.version)),
            scenario,
            started,
            directory,
            second_operator,
            primary: Mutex::new(Site::A),
            state: Mutex::new(state),
            history: Mutex::default(),
            violations: Mutex::default(),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.try_lock().unwrap()
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.try_lock().unwrap()
    }

    pub(crate) fn violations(&self) -> MutexGuard<'_, Vec<String>> {
        self.violations.try_lock().unwrap()
    }

    pub(crate) fn site(&self, side: Side) -> Site {
        let primary = *self.primary.try_lock().unwrap();
        match side {
            Side::Primary => primary,
            Side::Standby => primary.other(),
        }
    }

    pub(crate) fn side(&self, site: Site) -> Side {
        match site == self.site(Side::Primary) {
            true => Side::Primary,
            false => Side::Standby,
        }
    }

    pub(crate) fn cluster(&self, site: Site) -> &FakeEtcd {
        &self.clusters[site as usize]
    }

    pub(crate) fn primary(&self) -> MutexGuard<'_, Member> {
        self.cluster(self.site(Side::Primary)).lock()
    }

    pub(crate) fn standby(&self) -> MutexGuard<'_, Member> {
        self.cluster(self.site(Side::Standby)).lock()
    }

    /// Exchanges the roles of the clusters, after a failback.
    pub(crate) fn reverse(&self) {
        let new = self.site(Side::Standby);
        *self.primary.try_lock().unwrap() = new;
        *self.history() = History::default();
    }

    /// The tenants that have a stream, which has the tenant's name.
    pub(crate) fn streams(&self) -> &'static [&'static str] {
        &["blue", "green", "red"][..self.scenario.streams]
    }

    /// Where the load balancer routes a stream's clients.
    pub(crate) fn serving(&self, stream: &str) -> Site {
        match self.history().openings.contains_key(stream) {
            true => self.site(Side::Standby),
            false => self.site(Side::Primary),
        }
    }

    pub(crate) fn is_any_open(&self) -> bool {
        !self.history().openings.is_empty()
    }

    pub(crate) fn are_all_open(&self) -> bool {
        self.history().openings.len() == self.streams().len()
    }

    /// The `--dir` of the rejoin.
    pub(crate) fn failback_directory(&self) -> PathBuf {
        self.directory.join("failback")
    }

    pub(crate) fn kill(&self, role: Role) {
        for process in self.state().processes.iter().filter(|process| process.role == role) {
            process.killed.cancel();
        }
    }

    pub(crate) fn is_cut(&self, role: Role, site: Site) -> bool {
        let state = self.state();
        let mut cuts = state.cuts.iter().filter(|cut| cut.site == site);
        cuts.any(|cut| {
            cut.role.is_none_or(|affected| affected == role) && cut.until > Instant::now()
        })
    }

    /// Records that a fault is in effect for this long.
    pub(crate) fn heal_after(&self, time: Duration) {
        let mut state = self.state();
        state.healed_at = state.healed_at.max(Instant::now() + time);
    }

    /// Ends all cuts within this time. Simulating the rest of a long outage would only take time.
    pub(crate) fn shorten_cuts(&self, time: Duration) {
        for cut in &mut self.state().cuts {
            cut.until = cut.until.min(Instant::now() + time);
        }
    }

    pub(crate) fn is_healed(&self) -> bool {
        let state = self.state();
        let mut ends = state.cuts.iter().map(|cut| cut.until).chain([state.healed_at]);
        state.running_commands == 0 && ends.all(|end| end < Instant::now())
    }

    pub(crate) async fn until_healed(&self) {
        while !self.is_healed() {
            sleep(Duration::from_millis(500)).await;
        }
    }

    pub(crate) async fn until_booted(&self) {
        let boots_at = self.state().boots_at;
        sleep_until(boots_at).await;
    }
}
