//! Starts and owns the clusters, instances, proxies and clients of one fault schedule.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use etcd_syncer_harness::{
    Cluster, Counters, Fatal, Front, Source, Syncer, Version, Workload, clusters, connect,
    eventually, http_get, seed,
};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::Tally;
use super::disk_and_clock::Host;
use super::history::{History, revision};
use super::plan::{Schedule, Setup, Side};
use super::sync_monitor::{Monitor, checkpoint};
use super::users::Users;
use crate::fault_proxy::{Proxies, Route};
use crate::judge::Clients;

/// The timeout for any recovery, long enough for a busy machine.
pub(super) const PATIENCE: Duration = Duration::from_secs(150);
/// The pause of each workload client after a request.
const CLIENT_PAUSE: Duration = Duration::from_millis(90);
/// The pause of each of the consistency checker's clients after a request.
const JUDGE_PAUSE: Duration = Duration::from_millis(200);
/// The number of log entries that etcd 3.4 always retains after a snapshot.
const KEPT_BY_3_4: usize = 5_000;

pub(super) struct Stage {
    clients: JoinSet<Result<Counters>>,
    pub(super) recorders: Clients,
    monitors: JoinSet<Result<()>>,
    // Field order is drop order: the instances must exit before their disks are unmounted.
    pub(super) syncers: Vec<Syncer>,
    pub(super) hosts: Vec<Host>,
    pub(super) primary: Cluster,
    pub(super) standby: Cluster,
    pub(super) proxies: Proxies,
    pub(super) fronts: HashMap<Side, Front>,
    /// Stable URLs for the test's own clients, which survive member replacement.
    pub(super) client_urls: HashMap<Side, String>,
    pub(super) users: Users,
    pub(super) version: Version,
    pub(super) setup: Setup,
    pub(super) learner: u64,
    pub(super) killed_leader: Option<usize>,
    pub(super) primary_history: History,
    standby_history: History,
    /// The revision up to which the histories were compared.
    compared: i64,
    pub(super) equal_at: Arc<AtomicI64>,
    pub(super) tally: Tally,
}

pub(super) fn workload(seed: u64) -> Workload {
    Workload::new(seed).keys(40).value_bytes(16).lease_ttl(3_600)
}

async fn start_clusters(version: Version, setup: Setup) -> Result<(Cluster, Cluster)> {
    let [mut primary, standby] = [Side::Primary, Side::Standby].map(|side| {
        let mut cluster = Cluster::builder(version).members(setup.members(side));
        if let Some(login) = setup.login() {
            cluster = cluster.secured(login);
        }
        cluster
    });
    if setup.compacts_log {
        primary = primary.snapshot_count(100);
        if version != Version::V3_4 {
            primary = primary.catch_up_entries(50);
        }
    }
    clusters(primary, standby).await
}

impl Stage {
    pub(super) async fn start(version: Version, schedule: &Schedule, tally: Tally) -> Result<Self> {
        let setup = schedule.setup;
        let (primary, mut standby) = start_clusters(version, setup).await?;
        let mut proxies = Proxies::default();
        let mut fronts = HashMap::new();
        let mut client_urls = HashMap::new();
        for (side, cluster) in [(Side::Primary, &primary), (Side::Standby, &standby)] {
            if let Some(proxy) = setup.deployment.proxy(side) {
                fronts.insert(side, Front::start(proxy, cluster)?);
            }
            if setup.deployment.replaces(side) {
                let url = proxies.open(Route::FromClients, &cluster.client_endpoints()[0]).await?;
                cluster.register_credentials_at(&url)?;
                client_urls.insert(side, url);
            }
        }
        let address = match client_urls.get(&Side::Primary).and_then(|url| url.split_once("://")) {
            Some((_, address)) => address.to_owned(),
            None => primary.client_address(0)?,
        };
        let mut stage = Self {
            clients: JoinSet::new(),
            recorders: Clients::connect_via(&address, &primary, &mut standby, version).await?,
            monitors: JoinSet::new(),
            syncers: Vec::new(),
            hosts: Vec::new(),
            primary,
            standby,
            proxies,
            fronts,
            client_urls,
            users: Users::default(),
            version,
            setup,
            learner: 0,
            killed_leader: None,
            primary_history: History::default(),
            standby_history: History::default(),
            compared: 0,
            equal_at: Arc::default(),
            tally,
        };
        let load = workload(setup.seed).clients(if setup.is_ordered { 32 } else { 2 });
        let load = load.operations(usize::MAX);
        let load =
            load.pause(CLIENT_PAUSE * setup.slowdown).run_on(stage.lasting_urls(Side::Primary));
        stage.clients.spawn(load);
        stage.recorders.begin_paced(JUDGE_PAUSE * setup.slowdown).await?;
        let is_watch = setup.deployment.source == Source::Watch;
        let source = Vec::from_iter(is_watch.then_some("--source=watch"));
        seed(&stage.primary, &mut stage.standby, &source).await?;
        if setup.compacts_log && !is_watch && version == Version::V3_4 && setup.primary_members == 1
        {
            // No round is long enough to require a snapshot on etcd 3.4, so make the stream start
            // with one.
            let backlog = workload(!setup.seed).operations(KEPT_BY_3_4 * 6 / 5);
            backlog.run(&stage.primary).await?;
        }
        stage.start_syncers(schedule).await?;
        Ok(stage)
    }

    async fn start_syncers(&mut self, schedule: &Schedule) -> Result<()> {
        let mut peer_urls = Vec::new();
        for (member, url) in self.primary.peer_urls().iter().enumerate() {
            peer_urls.push(self.advertise_proxy(member, url).await?);
        }
        let mut urls = self.endpoints(Side::Primary);
        if !self.setup.deployment.watches_members() {
            urls = self.proxies.open_all(Route::ToPrimaryClients, &urls).await?;
        }
        let mut args = self.syncer_args(&urls)?;
        if self.setup.is_ordered {
            let urls = self.standby.peer_urls();
            let urls = self.proxies.open_all(Route::ToStandbyPeers, &urls).await?;
            args.extend(self.standby.ordered_args_via(&urls)?);
        }
        for number in 0..self.setup.syncers {
            let host = Host::new()?;
            let mut syncer = host.provide_disk(Syncer::builder(&self.primary, &self.standby)?);
            if schedule.shifts_clocks() {
                syncer = host.provide_clock(syncer)?;
            }
            self.hosts.push(host);
            let own = syncer.listen_url();
            let standby = self.endpoints(Side::Standby);
            let syncer = syncer
                .source(self.setup.deployment.source)
                .advertise(self.proxies.open(Route::ToSyncer(number), &own).await?)
                .standby_endpoints(self.proxies.open_all(Route::ToStandby(number), &standby).await?)
                .primary_peer_urls(peer_urls.clone())
                .args(&args);
            let monitor = Monitor {
                status_address: syncer.status_address(),
                primary: connect(&self.lasting_urls(Side::Primary)).await?,
                standby: connect(&self.lasting_urls(Side::Standby)).await?,
                has_primary_endpoints: self.setup.has_primary_endpoints,
                equal_at: Arc::clone(&self.equal_at),
                tally: self.tally.clone(),
            };
            self.monitors.spawn(monitor.run());
            self.syncers.push(syncer.spawn()?);
        }
        match self.setup.deployment.source {
            Source::Raft => self.add_learner().await,
            Source::Watch => Ok(()),
        }
    }

    pub(super) fn syncer_args(&self, primary_urls: &[String]) -> Result<Vec<String>> {
        let mut args = vec![if self.setup.is_aligned {
            format!("--exact-replay-max={}", self.setup.exact_replay_max)
        } else {
            "--revisions=any".to_owned()
        }];
        if self.setup.has_primary_endpoints {
            args.extend(self.primary_args(primary_urls)?);
        }
        Ok(args)
    }

    pub(super) fn primary_args(&self, urls: &[String]) -> Result<Vec<String>> {
        let mut args = vec![format!("--primary-endpoints={}", urls.join(","))];
        if let Some(security) = self.primary.security() {
            args.extend(security.primary_args()?);
            let file = security.password_file()?;
            args.extend(file.map(|file| format!("--primary-password-file={}", file.display())));
        }
        Ok(args)
    }

    /// The client URLs that an operator would configure now.
    pub(super) fn endpoints(&self, side: Side) -> Vec<String> {
        self.url_or_members(self.fronts.get(&side).map(|front| &front.url), side)
    }

    /// The URLs for test clients that run throughout the schedule.
    fn lasting_urls(&self, side: Side) -> Vec<String> {
        self.url_or_members(self.client_urls.get(&side), side)
    }

    fn url_or_members(&self, url: Option<&String>, side: Side) -> Vec<String> {
        match (url, side) {
            (Some(url), _) => vec![url.clone()],
            (None, Side::Primary) => self.primary.client_endpoints(),
            (None, Side::Standby) => self.standby.client_endpoints(),
        }
    }

    /// Restarts the proxy in front of this cluster, if there is one, with the current members.
    pub(super) fn restart_front(&mut self, side: Side) -> Result<()> {
        match (self.fronts.get_mut(&side), side) {
            (Some(front), Side::Primary) => front.restart(&self.primary),
            (Some(front), Side::Standby) => front.restart(&self.standby),
            (None, _) => Ok(()),
        }
    }

    pub(super) async fn add_learner(&mut self) -> Result<()> {
        let urls: Vec<_> = self.syncers.iter().map(Syncer::peer_url).collect();
        self.learner = self.primary.add_learner(&urls.join(",")).await?;
        Ok(())
    }

    /// Puts a proxy in front of a voter and advertises it as the voter's peer URL, because
    /// etcd-syncer connects to the URLs in the member list.
    pub(super) async fn advertise_proxy(&mut self, member: usize, url: &str) -> Result<String> {
        let route = self.setup.deployment.peer_route();
        let proxy = self.proxies.open(route, url).await?;
        let id = self.primary.member_id(member)?;
        let mut client = self.primary.client().await?;
        eventually("the member has the proxy's URL", PATIENCE, async || {
            let members = self.primary.member_list().await?;
            if !members.iter().any(|one| one.peer_urls().contains(&proxy)) {
                client.member_update(id, [proxy.clone()]).await?;
            }
            Ok(())
        })
        .await?;
        Ok(proxy)
    }

    pub(super) fn cluster(&mut self, side: Side) -> &mut Cluster {
        match side {
            Side::Primary => &mut self.primary,
            Side::Standby => &mut self.standby,
        }
    }

    pub(super) async fn wait_for_clusters(&mut self) -> Result<()> {
        for cluster in [&mut self.primary, &mut self.standby] {
            eventually("all members respond", PATIENCE, async || cluster.wait_ready().await)
                .await?;
        }
        Ok(())
    }

    /// Waits until the standby has the primary's current revision, and an instance reports "in
    /// sync".
    pub(super) async fn wait_in_sync(&mut self) -> Result<()> {
        let primary = self.primary.client().await?;
        let standby = self.standby.client().await?;
        let due =
            eventually("the primary responds", PATIENCE, async || revision(&primary).await).await?;
        eventually("the standby is in sync", PATIENCE, async || {
            let fronts = self.fronts.values_mut().try_for_each(Front::check);
            fronts.map_err(|error| Fatal::because(&error))?;
            let mut responses = Vec::new();
            for syncer in &mut self.syncers {
                if let Some(status) = syncer.exit_status()? {
                    return Err(Fatal::because(&anyhow!("an instance exited with {status}")));
                }
                let response = http_get(&syncer.status_address(), "/insync").await?;
                if response.status != 200 && syncer.status().await?["phase"] == "halted" {
                    return Err(Fatal::because(&anyhow!(response.body)));
                }
                responses.push(response);
            }
            ensure!(responses.iter().any(|one| one.status == 200), "{responses:?}");
            let reached = checkpoint(&standby).await?.0.revision.0;
            ensure!(reached >= due, "at revision {reached} of {due}");
            Ok(())
        })
        .await
    }

    /// Checks that each new revision outside the checkpoint's merged range has the primary's
    /// events.
    pub(super) async fn compare_histories(&mut self) -> Result<()> {
        if !self.setup.is_aligned {
            return self.primary_history.update(&self.primary).await;
        }
        let client = self.standby.client().await?;
        let reading =
            eventually("the checkpoint is read", PATIENCE, async || checkpoint(&client).await);
        let (checkpoint, read_at) = reading.await?;
        ensure!(checkpoint.is_aligned(), "the standby is no longer aligned");
        self.standby_history.update(&self.standby).await?;
        self.primary_history.update(&self.primary).await?;
        let last = checkpoint.revision.0.min(read_at);
        let merged = checkpoint.merged();
        let exact = (self.compared + 1..=last).filter(|revision| {
            merged.is_none_or(|merged| !(merged.first.0..=merged.last.0).contains(revision))
        });
        let count = self.primary_history.compare(&self.standby_history, exact, merged.is_some());
        let count = count.with_context(|| format!("merged: {merged:?}"))?;
        self.tally.add("revisions with equal events, while following", count);
        self.compared = last;
        Ok(())
    }

    /// Fails if a monitor has found a violation, or the clients have failed.
    pub(super) fn check_tasks(&mut self) -> Result<()> {
        if let Some(ended) = self.clients.try_join_next() {
            bail!("the clients have stopped: {:?}", ended??);
        }
        self.monitors.try_join_next().map_or(Ok(()), |ended| ended?)
    }

    pub(super) async fn stop_tasks(&mut self) -> Result<()> {
        // Stop the clients before checking the tasks: the frozen primary has rejected their
        // requests.
        self.clients.shutdown().await;
        self.check_tasks()?;
        self.monitors.shutdown().await;
        Ok(())
    }

    /// Copies the logs of all processes to a directory that is not deleted.
    pub(super) fn save_logs(&self) -> Result<PathBuf> {
        let prefix = format!("etcd-syncer-schedule-{}-", self.setup.seed);
        let directory = TempDir::with_prefix(prefix)?.keep();
        for (number, syncer) in self.syncers.iter().enumerate() {
            std::fs::write(directory.join(format!("syncer{number}.log")), syncer.log()?)?;
        }
        for (name, cluster) in [("primary", &self.primary), ("standby", &self.standby)] {
            for member in 0..cluster.size() {
                let file = directory.join(format!("{name}{member}.log"));
                std::fs::write(file, cluster.member_logs(member)?)?;
            }
        }
        for (side, front) in &self.fronts {
            std::fs::write(directory.join(format!("proxy-of-{side:?}.log")), front.log()?)?;
        }
        Ok(directory)
    }
}
