//! A process of etcd-syncer, its configuration, and the faults between it and the sites.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_base::command_hints::{ConfigFile, NamedSite};
use etcd_syncer_config::{ClusterConfig, Config, RunArgs, SourceConfig};
use etcd_syncer_fakes::fake_etcd::grpc::{self, Call, Reply, Route};
use etcd_syncer_net::client::grpc_channel::{GrpcService, Network};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::checks;
use super::commands::Order;
use super::service::reboot;
use super::world::{BOTH, World, name};
use crate::instances::{NO_PEER_PORT, parse};
use crate::world::Site;

pub(super) const DELAY: Duration = Duration::from_millis(5);
/// Longer than the timeout of a request.
const LATE_BY: Duration = Duration::from_secs(6);
const CUT_FOR: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    LoseRequest,
    LoseResponse,
    DeliverLate,
    Kill,
    Reboot,
    CutOff,
    RestartSite,
}

pub(super) struct Injection {
    pub(super) fault: Fault,
    pub(super) hits_instance: bool,
    /// How many calls pass first.
    pub(super) after: usize,
}

pub(super) struct Cut {
    site: Site,
    hits_instance: bool,
    until: Instant,
}

#[derive(Clone)]
pub(super) struct Process {
    pub(super) world: Arc<World>,
    /// `None` for an instance.
    pub(super) order: Option<Order>,
    pub(super) killed: CancellationToken,
}

#[derive(Clone)]
struct Link {
    process: Process,
    site: Site,
}

impl Fault {
    pub(super) const ALL: [Self; 8] = [
        Self::LoseRequest,
        Self::LoseResponse,
        Self::DeliverLate,
        Self::Kill,
        Self::Kill,
        Self::Reboot,
        Self::CutOff,
        Self::RestartSite,
    ];
}

impl Process {
    /// What a file with both sites yields for one direction.
    pub(super) fn config(&self, standby: Site) -> Config {
        let options = [
            format!("--primary-endpoints={}", standby.other().url()),
            format!("--standby-endpoints={}", standby.url()),
            "--source=watch".to_owned(),
            NO_PEER_PORT.to_owned(),
        ];
        let mut config = parse::<RunArgs>(&options).check().unwrap();
        self.connect_site(config.standby.as_mut().unwrap(), standby);
        self.connect_site(config.primary.as_mut().unwrap(), standby.other());
        if let SourceConfig::Watch(primary, _) = &mut config.source {
            self.connect_site(primary, standby.other());
        }
        config.replica.site = Some(name(standby).to_owned());
        config.replica.stray_file = Some(self.world.directory.join("stray"));
        config
    }

    fn connect_site(&self, config: &mut ClusterConfig, site: Site) {
        config.session = config.session.clone().with_network(Arc::new(self.clone()));
        config.connection_flags.site = Some(NamedSite {
            topology: etcd_syncer_base::topology::Topology::Pair,
            name: name(site).to_owned(),
            file: ConfigFile::default(),
        });
    }
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.order.fmt(f)
    }
}

impl Network for Process {
    fn metrics(&self, _endpoint: &str) -> Option<String> {
        Some(etcd_syncer_fakes::fake_etcd::metrics())
    }

    fn connect(&self, endpoint: &str) -> GrpcService {
        let site = BOTH.into_iter().find(|site| site.url() == endpoint).unwrap();
        let link = Link { process: self.clone(), site };
        grpc::service(self.world.clusters[site as usize].clone(), Arc::new(link))
    }
}

impl Link {
    fn is_cut(&self) -> bool {
        let is_instance = self.process.order.is_none();
        let cuts = &self.process.world.state().cuts;
        cuts.iter().any(|cut| {
            cut.site == self.site && cut.hits_instance == is_instance && cut.until > Instant::now()
        })
    }

    fn next_fault(&self) -> Option<Fault> {
        let hits_instance = self.process.order.is_none();
        let mut state = self.process.world.state();
        let next = state.faults.front_mut().filter(|next| next.hits_instance == hits_instance)?;
        if next.after > 0 {
            next.after -= 1;
            return None;
        }
        let fault = state.faults.pop_front()?.fault;
        let mut until = Instant::now() + LATE_BY;
        if fault == Fault::CutOff {
            until = Instant::now() + CUT_FOR;
            state.cuts.push(Cut { site: self.site, hits_instance, until });
        }
        state.healed_at = state.healed_at.max(until);
        Some(fault)
    }

    async fn deliver_late(self, call: Call) {
        sleep(LATE_BY).await;
        tracing::info!("the late {} arrives", call.method);
        checks::apply(&self.process, self.site, &call);
    }
}

#[async_trait]
impl Route for Link {
    async fn carry(&self, call: Call) -> Reply {
        let Process { world, killed, .. } = &self.process;
        sleep(DELAY).await;
        if killed.is_cancelled() || self.is_cut() {
            return None;
        }
        let fault = self.next_fault();
        if let Some(fault) = fault {
            tracing::warn!("FAULT {fault:?} at {} to {:?}", call.method, self.site);
        }
        if fault == Some(Fault::DeliverLate) {
            tokio::spawn(self.clone().deliver_late(call));
            return None;
        }
        if fault == Some(Fault::LoseRequest) {
            return None;
        }
        let reply = checks::apply(&self.process, self.site, &call);
        match fault {
            Some(Fault::LoseResponse | Fault::CutOff) => return None,
            Some(Fault::Kill) => killed.cancel(),
            Some(Fault::Reboot) => reboot(world),
            Some(Fault::RestartSite) => world.cluster(self.site).start(),
            _ => {}
        }
        reply.filter(|_| !killed.is_cancelled())
    }

    async fn carry_event(&self) {
        sleep(DELAY).await;
        while self.is_cut() {
            sleep(Duration::from_secs(1)).await;
        }
        if self.process.killed.is_cancelled() {
            std::future::pending::<()>().await;
        }
    }
}
