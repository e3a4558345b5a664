//! Checks consistency as clients see it. Clients record their requests and watch events across
//! switchovers, failovers and failbacks, and a checker then looks for anomalies. Both are the Go
//! program in `clients/judge/`, which the `clients` module drives.

mod clients;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::GetOptions;
use serde_json::Value;

pub(crate) use self::clients::Clients;
use etcd_syncer_harness::{
    Cluster, Login, Site, SitesFile, Source, Version, clusters, eventually, seed,
};

use self::clients::{JUDGE, Verdict};
use crate::settings::{outage_duration, setting, sized};
use etcd_syncer_harness::go_client::go;

/// The default of `ETCD_SYNCER_TEST_MOVES`.
const MOVES: usize = 20;
/// The default of `ETCD_SYNCER_TEST_AWAY_SECONDS`.
const PAUSE_SECONDS: u64 = 30;
const SOON: Duration = Duration::from_secs(180);
/// The pause of each of the 16 clients after a request, for 80 and for 200 requests per second.
const CALM: Duration = Duration::from_millis(200);
const BRISK: Duration = Duration::from_millis(75);

#[derive(Clone, Copy, Debug)]
enum Move {
    Switch,
    /// A failover: the primary is killed first.
    Promote,
}

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    /// The clients run at full speed.
    Burst,
    /// The standby is paused while the clients keep writing.
    Pause,
}

/// The sequence of moves for one pair of clusters. Each move but the first follows a rejoin.
const TOUR: [Move; 4] = [Move::Switch, Move::Switch, Move::Promote, Move::Switch];
const DISTURBANCES: [Disturbance; 2] = [Disturbance::Burst, Disturbance::Pause];

/// Two sites with recording clients.
struct Recording {
    clients: Clients,
    sites: SitesFile,
    primary: Cluster,
    standby: Cluster,
    standby_site: Site,
    pause: Duration,
}

/// How the instances and the commands write to the standby.
#[derive(Clone, Copy, Debug)]
enum Writes {
    Ordered,
    ClientApi,
}

impl Writes {
    fn option(self) -> &'static str {
        match self {
            Self::Ordered => "ordered-writes: auto",
            Self::ClientApi => "ordered-writes: off",
        }
    }
}

impl Recording {
    /// Replaces none of the defaults of etcd and etcd-syncer. A seeded pair also uses TLS and auth.
    async fn start(
        version: Version,
        is_seeded: bool,
        writes: Writes,
        pause: Duration,
    ) -> Result<Self> {
        let cluster = || {
            let real = Cluster::builder(version).with_fsync().with_reconfig_check();
            match is_seeded {
                true => real.with_real_bcrypt_cost().secured(Login::Certificates),
                false => real,
            }
        };
        let (mut primary, mut standby) = clusters(cluster(), cluster()).await?;
        primary.use_real_margins();
        standby.use_real_margins();
        let clients = Clients::connect(&primary, &mut standby, version).await?;
        if is_seeded {
            primary.client().await?.put("first", "", None).await?;
            seed(&primary, &mut standby, &[]).await?;
        }
        let sites = SitesFile::write(&primary, &standby, Source::Raft, writes.option())?;
        sites.invocation().run("attach --yes --to berlin").await?;
        let sites = sites.started()?;
        let mut recording =
            Self { clients, sites, primary, standby, standby_site: Site::Berlin, pause };
        recording.wait_in_sync().await?;
        recording.clients.begin_paced(pause).await?;
        Ok(recording)
    }

    async fn wait_in_sync(&self) -> Result<()> {
        tokio::time::timeout(SOON, self.sites.invocation().run("status --wait")).await?.map(drop)
    }

    /// Makes the old primary the standby, under load. With `compacts`, the new primary
    /// first loses the history that the old one lacks.
    async fn reverse_direction(&mut self, compacts: bool) -> Result<()> {
        self.standby_site = self.standby_site.other();
        std::mem::swap(&mut self.primary, &mut self.standby);
        self.clients.begin_paced(self.pause).await?;
        if compacts {
            tokio::time::sleep(Duration::from_secs(1)).await;
            compact(&mut self.clients, &self.primary).await?;
        }
        self.sites.rejoin(self.standby_site, &["--yes"]).await.map(drop)
    }

    async fn disturb(&mut self, disturbance: Disturbance) -> Result<()> {
        self.wait_in_sync().await?;
        match disturbance {
            Disturbance::Burst => self.clients.burst().await,
            Disturbance::Pause => {
                self.standby.pause(0)?;
                tokio::time::sleep(outage_duration(sized(PAUSE_SECONDS, 10))?).await;
                self.standby.resume(0)
            }
        }
    }

    /// Runs the switchover or failover. Returns the report and the number of attempts: the command
    /// may fail while the standby lags far behind.
    async fn perform(&mut self, kind: Move) -> Result<(Value, u32)> {
        let subcommand = match kind {
            Move::Switch => "switch",
            Move::Promote => self.primary.kill(0).map(|()| "promote")?,
        };
        let mut attempts = 0;
        let promoted = eventually("the standby is promoted", SOON, async || {
            attempts += 1;
            let words = format!("{subcommand} --yes --json --to {}", self.standby_site);
            self.sites.invocation().try_run(&words).await?.opened_report()
        });
        Ok((promoted.await?, attempts))
    }

    /// Moves the clients to the promoted standby, and checks their recorded history.
    async fn judge(&mut self, kind: Move, report: &Value) -> Result<Verdict> {
        let is_lost = matches!(kind, Move::Promote);
        self.clients.move_to(&self.standby, report, is_lost).await?;
        if is_lost {
            // The checker needs to read the old primary's history.
            self.primary.spawn(0)?;
            eventually("the old primary serves reads", SOON, async || {
                Ok(self.primary.client().await?.get("any", None).await?)
            })
            .await?;
        }
        self.clients.verdict().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_see_a_consistent_history_with_ordered_writes() -> Result<()> {
    Box::pin(judge_moves(Writes::Ordered)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_see_a_consistent_history_without_ordered_writes() -> Result<()> {
    Box::pin(judge_moves(Writes::ClientApi)).await
}

async fn judge_moves(writes: Writes) -> Result<()> {
    let moves = setting("MOVES", sized(MOVES, 3))?;
    let mut failed = Vec::new();
    for (tour, first) in (1..=moves).step_by(TOUR.len()).enumerate() {
        // First a seeded pair for each etcd version, then unseeded pairs.
        let version = Version::ALL[(tour + 2) % Version::ALL.len()];
        let mut recording =
            Box::pin(Recording::start(version, tour < Version::ALL.len(), writes, CALM)).await?;
        let disturbances = DISTURBANCES.into_iter().cycle().skip(tour);
        for ((number, kind), disturbance) in (first..=moves).zip(TOUR).zip(disturbances) {
            if number > first {
                Box::pin(recording.reverse_direction(false)).await?;
            }
            recording.disturb(disturbance).await?;
            let started = Instant::now();
            let (report, attempts) = recording.perform(kind).await?;
            let took = started.elapsed();
            let verdict = recording.judge(kind, &report).await?;
            println!(
                "move {number} on {version}: {kind:?} after {disturbance:?} in {took:.1?} \
                 (attempt {attempts}), clients {}: {verdict:?}",
                report["clients"]
            );
            if !verdict.violations.is_empty() {
                failed.push(number);
            }
        }
    }
    ensure!(failed.is_empty(), "violations in moves {failed:?}");
    Ok(())
}

/// Switches back and forth at 200 requests per second. Every second switchover follows a
/// compaction, and every fourth a failback after a compaction, which merges revisions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_see_a_consistent_history_across_compactions() -> Result<()> {
    let version = Version::V3_6;
    let mut recording = Box::pin(Recording::start(version, true, Writes::ClientApi, BRISK)).await?;
    let mut failed = Vec::new();
    for number in 1..=setting("MOVES", sized(2 * MOVES, 4))? {
        if number > 1 {
            Box::pin(recording.reverse_direction(number % 4 == 0)).await?;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        if number % 2 == 0 {
            compact(&mut recording.clients, &recording.primary).await?;
        }
        let (report, attempts) = recording.perform(Move::Switch).await?;
        let verdict = recording.judge(Move::Switch, &report).await?;
        println!("move {number} (attempt {attempts}), clients {}: {verdict:?}", report["clients"]);
        if !verdict.violations.is_empty() {
            failed.push(number);
        }
    }
    ensure!(failed.is_empty(), "violations in moves {failed:?}");
    Ok(())
}

/// Compacts the primary as far as the checker has read its history.
async fn compact(clients: &mut Clients, primary: &Cluster) -> Result<()> {
    let status = primary.status(0).await?;
    let revision = status.header().context("no header")?.revision();
    clients.archive().await?;
    primary.client().await?.compact(revision, None).await?;
    Ok(())
}

/// Simulates a lost write: reverts the most recently written key in the standby.
async fn drop_last_write(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let mut primary = primary.client().await?;
    let mut standby = standby.client().await?;
    let keys = primary.get("judge/0", Some(GetOptions::new().with_prefix())).await?;
    let last = keys.kvs().iter().max_by_key(|kv| kv.mod_revision());
    let last = last.context("the clients wrote nothing")?;
    let earlier = GetOptions::new().with_revision(last.mod_revision() - 1);
    match primary.get(last.key(), Some(earlier)).await?.kvs() {
        [previous] => drop(standby.put(last.key(), previous.value(), None).await?),
        _ => drop(standby.delete(last.key(), None).await?),
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_write_is_found() -> Result<()> {
    for dropped in [0, 1] {
        let mut recording =
            Box::pin(Recording::start(Version::V3_6, true, Writes::Ordered, CALM)).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let (report, _) = recording.perform(Move::Switch).await?;
        if dropped == 1 {
            drop_last_write(&recording.primary, &recording.standby).await?;
        }
        let verdict = recording.judge(Move::Switch, &report).await?;
        println!("{dropped} dropped on purpose: {verdict:?}");
        let lost = verdict.violations.get("lost write");
        assert_eq!(lost.map_or(0, |lost| lost.count), dropped);
    }
    Ok(())
}

#[tokio::test]
async fn each_kind_of_violation_is_found() -> Result<()> {
    go(JUDGE, &["test", "-trimpath", "-vet=off"]).await
}
