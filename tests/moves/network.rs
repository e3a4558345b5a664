//! The simulated network between etcd-syncer's processes and the two clusters. It delays every
//! message, and injects the scenario's faults at their calls.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_base::command_hints::{ConfigFile, NamedSite};
use etcd_syncer_base::text::Side;
use etcd_syncer_base::topology::Topology;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_fakes::fake_etcd::grpc::{self, Call, Reply, Route};
use etcd_syncer_net::client::grpc_channel::{GrpcService, Network};
use fastrand::Rng;
use tokio::time::sleep;

use crate::checks;
use crate::faults::{self, Fault, Incident, LONG_CUT_SECONDS};
use crate::process::Process;
use crate::scenario::Afterwards;
use crate::world::Site;

/// Longer than the timeout of a request to either cluster.
const LATE_BY: Duration = Duration::from_secs(6);

#[derive(Clone)]
pub(crate) struct Link {
    process: Process,
    site: Site,
}

impl Process {
    /// Makes all clients of this configuration use the simulated network, and names its site.
    pub(crate) fn connect_through(&self, config: &mut ClusterConfig) {
        config.session = config.session.clone().with_network(Arc::new(self.clone()));
        config.connection_flags.site = self.world.state().has_sites.then(|| NamedSite {
            topology: Topology::Pair,
            name: Site::of_url(&config.endpoints[0]).name().to_owned(),
            file: ConfigFile::default(),
        });
    }

    pub(crate) fn link(&self, site: Site) -> Link {
        let process = self.clone();
        Link { process, site }
    }
}

impl Network for Process {
    fn metrics(&self, _endpoint: &str) -> Option<String> {
        Some(etcd_syncer_fakes::fake_etcd::metrics())
    }

    fn connect(&self, endpoint: &str) -> GrpcService {
        let named = [Site::A, Site::B].into_iter().find(|site| site.url() == endpoint);
        let site = match self.world.history().afterwards {
            Some(Afterwards::Redirected) => self.world.site(Side::Standby),
            _ => named.expect("the URL of a cluster"),
        };
        grpc::service(self.world.cluster(site).clone(), Arc::new(self.link(site)))
    }
}

impl Link {
    /// Independent of earlier messages, whose order within a millisecond `select!` chooses at
    /// random.
    async fn delay(&self) {
        let world = &self.process.world;
        let role = self.process.role;
        let mut hasher = DefaultHasher::new();
        let longest = world.scenario.delay;
        let now = world.started.elapsed();
        (world.scenario.seed, now, role as u8, self.site as u8).hash(&mut hasher);
        let delay = Rng::with_seed(hasher.finish()).u64(longest / 2..=longest);
        sleep(Duration::from_millis(delay)).await;
    }

    fn is_cut(&self) -> bool {
        self.process.world.is_cut(self.process.role, self.site)
    }

    /// Starts the fault that this call triggers.
    fn inject(&self, call: &Call) -> Option<Fault> {
        let Self { process, site } = self;
        let world = &process.world;
        let side = world.side(*site);
        let fault = world.state().schedule.count(process, side, call)?;
        tracing::warn!("FAULT {fault:?} at {} from {process:?} to {site:?}", call.method);
        if fault.is_of_network() {
            world.heal_after(LATE_BY);
        }
        let incident = Incident { fault, caller: process.role, site: *site };
        incident.begin(world);
        Some(fault)
    }

    fn deliver(&self, call: &Call) -> Reply {
        tracing::debug!("{} from {:?} to {:?}", call.method, self.process, self.site);
        checks::calls::apply(&self.process, self.site, call)
    }

    async fn deliver_late(self, call: Call) {
        sleep(LATE_BY).await;
        tracing::info!("the late {} arrives", call.method);
        let world = &self.process.world;
        let alarms = world.primary().alarms.len();
        self.deliver(&call);
        world.history().has_late_alarm |= world.primary().alarms.len() > alarms;
    }

    async fn exchange(&self, call: Call) -> Reply {
        let Process { world, role, killed, .. } = &self.process;
        let fault = self.inject(&call);
        if fault == Some(Fault::LoseRequest) || self.is_cut() {
            return None;
        }
        if fault == Some(Fault::DeliverLate) {
            tokio::spawn(self.clone().deliver_late(call));
            return None;
        }
        let reply = self.deliver(&call);
        match fault {
            Some(Fault::CutOffAfterwards) => {
                let time = Duration::from_secs(LONG_CUT_SECONDS);
                faults::cut_off(world, self.site, Some(*role), time);
                return None;
            }
            Some(Fault::LoseResponse) => return None,
            Some(Fault::Kill) => killed.cancel(),
            _ => {}
        }
        self.delay().await;
        reply.filter(|_| !killed.is_cancelled())
    }
}

#[async_trait]
impl Route for Link {
    async fn carry(&self, call: Call) -> Reply {
        self.delay().await;
        if self.process.killed.is_cancelled() {
            // A failure would make the tasks that are left retry for ever.
            return None;
        }
        let reply = self.exchange(call).await;
        if reply.is_none() && self.process.world.side(self.site) == Side::Primary {
            self.process.notes().has_missed_primary = true;
        }
        reply
    }

    /// A stream survives a cut, as a TCP connection does.
    async fn carry_event(&self) {
        self.delay().await;
        while self.is_cut() {
            sleep(Duration::from_secs(1)).await;
        }
        if self.process.killed.is_cancelled() {
            std::future::pending::<()>().await;
        }
    }
}
