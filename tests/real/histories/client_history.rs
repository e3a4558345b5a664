//! Generates random histories through the client API of real clusters, while leaders are killed or
//! members are upgraded.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, bail};
use etcd_syncer_harness::{Cluster, PATIENCE, Version, eventually};
use fastrand::Rng;
use tokio::task::JoinSet;

use crate::histories::clients::{self, Shared};
use crate::histories::generate::{Generator, Style};
use crate::histories::inject::cluster_builder;
use crate::histories::injected_log;
use crate::histories::member_check::{HistoryCheck, Report};
use crate::histories::member_metrics::{Gauges, wait_cluster_version, wait_idle};
use crate::histories::requests::{IntoRequest as _, put};
use crate::histories::rpc::Response;

/// The setup of one history, derived entirely from its seed.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) version: Version,
    /// The versions to which all members are upgraded in turn, each after a share of the requests.
    pub(crate) upgrades: Vec<Version>,
    pub(crate) seed: u64,
    pub(crate) members: usize,
    pub(crate) clients: usize,
    pub(crate) requests: usize,
    pub(crate) kills: usize,
    /// Use JWTs, which contain the auth revision of their login, instead of simple tokens.
    pub(crate) jwt: bool,
    /// Use a quota so small that it is exceeded.
    pub(crate) is_small: bool,
    /// Members compact their raft log so early that a lagging member needs a snapshot.
    pub(crate) compacts_log: bool,
    /// Members report a patch version that etcd-syncer does not know.
    pub(crate) is_unknown_patch: bool,
    pub(crate) style: Style,
}

impl Plan {
    pub(crate) fn new(version: Version, seed: u64, requests: usize) -> Self {
        let mut rng = Rng::with_seed(seed);
        let members = if rng.bool() { 1 } else { 3 };
        let kills = if rng.u32(0..3) == 0 { rng.usize(1..3) } else { 0 };
        let minor = minor(version);
        let is_small = rng.u32(0..8) == 0;
        Self {
            version,
            upgrades: Vec::new(),
            seed,
            members,
            clients: rng.usize(1..5),
            requests,
            kills,
            jwt: rng.u32(0..3) > 0,
            is_small,
            compacts_log: false,
            is_unknown_patch: false,
            style: Style {
                minor,
                is_raw: false,
                // After a restart a member no longer counts as the proposer, which the log does not
                // show.
                top_ranges: kills == 0 || minor == 7,
                reputs: kills == 0 && rng.bool(),
                alarms: rng.u32(0..3) == 0,
                large_values: is_small,
                odd_permissions: rng.u32(0..3) == 0,
                odd_passwords: rng.u32(0..4) == 0,
            },
        }
    }

    /// Upgrades from the oldest version to the newest.
    pub(crate) fn with_upgrades(seed: u64, requests: usize) -> Self {
        let [version, upgrades @ ..] = Version::ALL;
        let mut plan = Self::new(version, seed, requests);
        plan.upgrades = upgrades.to_vec();
        (plan.kills, plan.is_small) = (0, false);
        // Up to 3.5, a member that starts during an alarm runs more checks than the others.
        (plan.style.alarms, plan.style.large_values) = (false, false);
        plan
    }

    /// 3.6 cannot start if it must replay the entry that 3.4 logs for a health check, so runs with
    /// upgrades take raft snapshots often. The WAL files are kept.
    pub(crate) async fn start(&self, directory: &Path) -> Result<Cluster> {
        let mut args = Vec::new();
        if self.jwt {
            args.push(jwt_flag(&directory.join("key"))?);
        }
        if self.is_small {
            args.push("--quota-backend-bytes=150000".to_owned());
        }
        let entries = match (self.compacts_log, self.upgrades.is_empty()) {
            (true, _) => 50,
            (false, true) => 1_000_000,
            (false, false) => 25,
        };
        let mut builder = cluster_builder(self.version);
        if self.compacts_log {
            builder = builder.catch_up_entries(10);
        }
        let mut binaries = self.version.binaries()?;
        if self.is_unknown_patch {
            binaries = binaries.with_unknown_patch_version(directory)?;
        }
        builder
            .members(self.members)
            .snapshot_count(entries)
            .extra_args(args)
            .start_from(binaries)
            .await
    }

    /// Generates the history, and checks that the resolved state matches every member.
    pub(crate) async fn run(&self) -> Result<Report> {
        let directory = tempfile::tempdir()?;
        let mut cluster = self.start(directory.path()).await?;
        let shared = Shared::new(cluster.client_endpoints())?;
        shared.set_up(&injected_log::prelude()).await?;
        let mut switches = vec![(0, cluster.full_version(0)?.to_owned())];
        let mut restarted = vec![false; self.members];
        for phase in 0..=self.upgrades.len() {
            self.work(&mut cluster, &shared, phase, &mut restarted).await?;
            if let Some(next) = self.upgrades.get(phase) {
                settle(&cluster, &shared).await?;
                let applied = wait_idle(&cluster).await?.applied;
                // Only 3.4 needs to commit every write.
                cluster.add_arg("--backend-batch-limit=0");
                for member in 0..self.members {
                    cluster.spawn_as(member, *next).await?;
                    wait_caught_up(&cluster, member).await?;
                }
                wait_cluster_version(&cluster, *next).await?;
                switches.push((applied, cluster.full_version(0)?.to_owned()));
            }
        }
        let applied = wait_idle(&cluster).await?.applied;
        let responses = shared.counts.lock().expect("no client panics").clone();
        let verdict = HistoryCheck { switches, restarted, applied };
        verdict.check_members(&mut cluster, responses).await
    }

    /// Runs all clients for their share of this phase's requests.
    pub(crate) async fn work(
        &self,
        cluster: &mut Cluster,
        shared: &Arc<Shared>,
        phase: usize,
        restarted: &mut [bool],
    ) -> Result<()> {
        let mut style = self.style;
        let all = [self.version].into_iter().chain(self.upgrades.clone());
        style.minor = all.clone().nth(phase).map_or(style.minor, minor);
        let mut workers = JoinSet::new();
        for number in 0..self.clients {
            let salt = u64::try_from(phase * 100 + number)?;
            let seed = self.seed.wrapping_mul(1000).wrapping_add(salt);
            let generator = Generator::new(seed, style);
            let count = self.requests / self.clients / (1 + self.upgrades.len());
            workers.spawn(clients::work(Arc::clone(shared), generator, number, count));
        }
        for _ in 0..self.kills {
            // Spreads the kills over the requests, however fast they are served.
            let due = shared.sent() + u64::try_from(self.requests / (self.kills + 2))?;
            while shared.sent() < due && !workers.is_empty() {
                match workers.try_join_next() {
                    Some(worker) => worker??,
                    None => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
            self.kill(cluster, shared, restarted).await?;
        }
        while let Some(worker) = workers.join_next().await {
            worker??;
        }
        Ok(())
    }

    /// Kills and restarts the leader.
    async fn kill(
        &self,
        cluster: &mut Cluster,
        shared: &Arc<Shared>,
        restarted: &mut [bool],
    ) -> Result<()> {
        let leader = leader(cluster).await?;
        // Up to 3.5, a member that starts during an alarm runs more checks than the others.
        let fragile = self.style.minor <= 5;
        shared.suppresses_alarms.store(fragile, Ordering::Relaxed);
        if fragile {
            // Waits for the requests in flight, which may raise an alarm.
            drop(shared.turn.write().await);
            shared.clear_alarms(leader).await?;
            // A write that exceeds the quota raises its alarm in the background.
            shared.clear_alarms(leader).await?;
        }
        // 3.4 re-applies the entries after its last revision on restart, so there must be none.
        let alone = self.style.minor == 4 && self.members == 1;
        let _turn = if alone { Some(shared.turn.write().await) } else { None };
        if alone && !settle(cluster, shared).await? {
            shared.suppresses_alarms.store(false, Ordering::Relaxed);
            return Ok(());
        }
        cluster.kill(leader)?;
        restarted[leader] = true;
        // The length of the outage: longer than the election timeout.
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.spawn(leader)?;
        wait_caught_up(cluster, leader).await?;
        shared.suppresses_alarms.store(false, Ordering::Relaxed);
        Ok(())
    }
}

/// Writes a signing key to `key`, and returns the etcd flag that enables JWTs with it.
pub(crate) fn jwt_flag(key: &Path) -> Result<String> {
    std::fs::write(key, b"not much of a secret, and long enough for a signature")?;
    let key = key.display();
    let how = format!("jwt,priv-key={key},sign-method=HS256,ttl=10m");
    Ok(format!("--auth-token={how}"))
}

/// Creates a revision, and returns true on success. When 3.4 starts, it re-applies the entries
/// after its last revision, so none of those may depend on a later entry.
async fn settle(cluster: &Cluster, shared: &Shared) -> Result<bool> {
    wait_idle(cluster).await?;
    let done = shared.as_root(0, &put("g/1", "settled").into_request()).await?;
    Ok(matches!(done, Response::Done(_)))
}

async fn leader(cluster: &Cluster) -> Result<usize> {
    eventually("a member is the leader", PATIENCE, async || {
        for member in 0..cluster.size() {
            let gauges = Gauges::of(cluster, member).await;
            if gauges.is_ok_and(|gauges| gauges.is_leader) {
                return Ok(member);
            }
        }
        bail!("no leader")
    })
    .await
}

/// Waits until a restarted member has caught up. A member serves reads only once it has published
/// its attributes, which is how the start of a member up to 3.5 shows in the log.
async fn wait_caught_up(cluster: &Cluster, member: usize) -> Result<()> {
    let what = format!("member {member} has caught up");
    let caught_up = eventually(&what, PATIENCE, async || Gauges::caught_up(cluster, member).await);
    caught_up.await.map(drop)
}

fn minor(version: Version) -> u32 {
    match version {
        Version::V3_4 => 4,
        Version::V3_5 => 5,
        Version::V3_6 => 6,
        Version::V3_7 => 7,
    }
}
