//! Kills etcd-syncer repeatedly, at random times and during each multi-step operation, while the
//! primary's keys, leases and users change. Afterwards both clusters must be equal, and the
//! standby's history must contain each revision of the primary exactly once. The submodules time
//! the kills, generate the load and check the history.

mod history;
mod load;
mod timing;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, ConnectOptions};
use etcd_syncer_harness::state_dump::{Dump, assert_same_state_of};
use etcd_syncer_harness::{
    Cluster, Pair, Version, eventually, key_differences, known_leases, lease_differences, put_last,
    read_keys, read_leases, read_standby_leases,
};

use self::history::Statistics;
use self::load::{Load, Passwords};
use self::timing::{Hits, Observer, Target};
use crate::settings::{setting, sized};

const KILLS: usize = 100;
const ROOT_PASSWORD: &str = "Vb7-root-password";
const EQUAL_WITHIN: Duration = Duration::from_secs(120);
const EXIT_WITHIN: Duration = Duration::from_secs(30);
/// A member retains between this many and twice this many raft log entries.
const LOG_ENTRIES: u64 = 500;
/// With this `--max-txn-ops`, one nested transaction on the standby carries about 900 operations.
const STANDBY: [&str; 2] = ["--max-txn-ops=24", "--quota-backend-bytes=8589934592"];

/// Two clusters with auth enabled, and etcd-syncer between them.
struct Fixture {
    name: String,
    pair: Pair,
    /// Clients that are logged in as root.
    primary_root: Client,
    standby_root: Client,
    rng: fastrand::Rng,
}

async fn root(endpoints: &[String]) -> Result<Client> {
    let options =
        ConnectOptions::new().with_user("root", ROOT_PASSWORD).with_timeout(Duration::from_secs(5));
    Client::connect(endpoints, Some(options)).await.context("log in as root")
}

/// Whether the cluster accepts this user name and password.
async fn accepts_login(cluster: &Cluster, name: &str, password: &str) -> Result<bool> {
    let options = ConnectOptions::new().with_user(name, password);
    match Client::connect(cluster.client_endpoints(), Some(options)).await {
        Ok(_) => Ok(true),
        Err(error) if error.to_string().contains("authentication failed") => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn enable_auth(primary: &Cluster) -> Result<()> {
    let mut client = primary.client().await?;
    client.user_add("root", ROOT_PASSWORD, None).await?;
    client.user_grant_role("root", "root").await?;
    client.auth_enable().await?;
    Ok(())
}

impl Fixture {
    async fn start(from: Version, to: Version, seed: u64, dump: &str) -> Result<Self> {
        let primary = Cluster::builder(from)
            .members(3)
            .snapshot_count(LOG_ENTRIES)
            .catch_up_entries(LOG_ENTRIES);
        let standby = Cluster::builder(to).extra_args(STANDBY);
        let pair = Pair::builder(primary, standby)
            .with_primary_endpoints()
            .args(["--primary-user=root", "--history=keep"])
            .args(["--dump-state", dump])
            .env("ETCD_SYNCER_STANDBY_PASSWORD", "Qw3-standby-password")
            .env("ETCD_SYNCER_PRIMARY_PASSWORD", ROOT_PASSWORD);
        let mut pair = Box::pin(pair.start()).await?;
        enable_auth(&pair.primary).await?;
        pair.syncer
            .wait_status("auth is enabled", EQUAL_WITHIN, |status| {
                status["standby_users"]["auth_enabled"] == true
            })
            .await?;
        let primary_root = root(&pair.primary.client_endpoints()).await?;
        let standby_root = root(&pair.standby.client_endpoints()).await?;
        Ok(Self {
            name: format!("{from} -> {to}"),
            pair,
            primary_root,
            standby_root,
            rng: fastrand::Rng::with_seed(seed),
        })
    }

    /// Transfers leadership, so that the learner needs a snapshot again. A leader that has sent a
    /// snapshot postpones log compaction for 30 seconds, but the other members do not.
    async fn move_leader(&self) -> Result<()> {
        eventually("the leadership is transferred", EQUAL_WITHIN, async || {
            let status = self.primary_root.maintenance_client().status().await?;
            let ids = (0..3).map(|member| self.pair.primary.member_id(member));
            let ids = ids.collect::<Result<Vec<_>>>()?;
            let at = ids.iter().position(|id| *id == status.leader());
            let at = at.context("no leader")?;
            let leading = root(&self.pair.primary.client_endpoints()[at..=at]).await?;
            let mut maintenance = leading.maintenance_client();
            maintenance.move_leader(ids[(at + 1) % 3]).await?;
            Ok(())
        })
        .await
    }

    /// Kills and restarts the instance `kills` times, and records in `hits` what each kill
    /// interrupted.
    async fn kill_all(&mut self, kills: usize, load: &Load, hits: &mut Hits) -> Result<()> {
        let observer = Observer::start(&self.standby_root).await?;
        for number in 0..kills {
            let target = Target::of(number);
            let writer = observer.writer();
            let delay = Duration::from_millis(self.rng.u64(50..1500));
            let jitter = Duration::from_millis(self.rng.u64(0..30));
            let syncer = &mut self.pair.syncer;
            timing::wait_for_target(target, (delay, jitter), syncer, &observer, load).await?;
            let status = syncer.status().await.ok();
            let exit_status = syncer.exit_status()?;
            let halted = status.as_ref().is_some_and(|s| s["phase"] == "halted");
            ensure!(
                exit_status.is_none() && !halted,
                "kill {number}: {exit_status:?}, {status:?}: {}",
                syncer.log()?
            );
            syncer.kill()?;
            // Retry, because etcd rejects requests that race with a role change.
            let primary = &self.primary_root;
            let standby = &self.standby_root;
            let found = eventually("the kill is classified", EQUAL_WITHIN, async || {
                observer.interrupted(primary, standby, status.as_ref(), writer).await
            })
            .await?;
            println!("{}: kill {number}, targeting {target:?}: {found:?}", self.name);
            hits.record(&found);
            let next = Target::of(number + 1);
            if next == Target::CatchingUp {
                load.burst(LOG_ENTRIES / 2).await?;
            } else if next == Target::Installing && target != Target::Installing {
                load.burst(3 * LOG_ENTRIES).await?;
                self.move_leader().await?;
                load.burst(LOG_ENTRIES / 5).await?;
            }
            self.pair.syncer.respawn()?;
        }
        Ok(())
    }

    /// Waits until keys, leases and users are equal, and returns the number of keys.
    async fn wait_equal(&mut self) -> Result<usize> {
        put_last(&self.primary_root).await?;
        let same = eventually("the standby equals the primary", EQUAL_WITHIN, async || {
            let (revision, keys) = read_keys(&self.primary_root).await?;
            let (_, copies) = read_keys(&self.standby_root).await?;
            let mut differences = key_differences(&keys, &copies);
            let leases = read_leases(&self.primary_root).await?;
            differences.extend(lease_differences(&leases, &known_leases(&copies)?));
            ensure!(differences.is_empty(), "{:?}", &differences[..1]);
            let granted = read_standby_leases(&self.standby_root).await?;
            ensure!(granted.is_empty(), "leases on the standby: {granted:?}");
            let (expected, found) = timing::users(&self.primary_root, &self.standby_root).await?;
            ensure!(expected == found, "users: primary {expected:?}, standby {found:?}");
            let status = self.pair.syncer.status().await?;
            ensure!(status["revision"]["primary"].as_i64() == Some(revision), "{status}");
            Ok(keys.len())
        });
        same.await.with_context(|| self.pair.syncer.log().unwrap_or_default())
    }

    /// Checks that the standby accepts exactly the passwords that the primary accepts. Returns how
    /// many were tried and how many were accepted.
    async fn compare_passwords(&self, passwords: &Passwords) -> Result<(usize, usize)> {
        let mut tried = 0;
        let mut accepted = 0;
        for (name, passwords) in passwords {
            for password in passwords {
                let primary = accepts_login(&self.pair.primary, name, password).await?;
                let standby = accepts_login(&self.pair.standby, name, password).await?;
                ensure!(
                    primary == standby,
                    "login of {name}: primary {primary}, standby {standby}"
                );
                tried += 1;
                accepted += usize::from(primary);
            }
        }
        Ok((tried, accepted))
    }
}

async fn kills(from: Version, to: Version, seed: u64) -> Result<()> {
    let kills = setting("KILLS", sized(KILLS, 12))?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let started = Instant::now();
    let mut fixture = Fixture::start(from, to, seed, dump.to_str().context("a path")?).await?;
    let load = Load::start(&fixture.pair.primary, seed).await?;
    let mut hits = Hits::default();
    let killed = fixture.kill_all(kills, &load, &mut hits).await;
    killed.with_context(|| fixture.pair.syncer.log().unwrap_or_default())?;
    println!("{}: {kills} kills hit {hits:?}", fixture.name);
    let (done, passwords) = load.stop().await?;
    let keys = fixture.wait_equal().await?;
    let status = fixture.pair.syncer.status().await?;
    ensure!(
        status["standby_users"]["not_carried"] == serde_json::json!([]),
        "{}",
        status["standby_users"]
    );
    let (tried, accepted) = fixture.compare_passwords(&passwords).await?;
    fixture.pair.syncer.terminate()?;
    let code = fixture.pair.syncer.wait_exit(EXIT_WITHIN).await?;
    ensure!(code == Some(0), "{code:?}: {}", fixture.pair.syncer.log()?);
    assert_same_state_of(&Dump::read(&dump)?, &fixture.primary_root).await?;
    println!(
        "{}: equal after {done:?}: {keys} keys; {accepted} of {tried} passwords accepted by both",
        fixture.name
    );
    let primary = history::of_primary(&fixture.primary_root).await?;
    let standby = history::of_standby(&fixture.standby_root).await?;
    let statistics: Statistics = history::compare(&primary, &standby)?;
    println!("{}: {statistics:?}, {:.0} s in all", fixture.name, started.elapsed().as_secs_f64());
    let installed = fixture.pair.syncer.installations()?.len();
    println!("{}: {installed} snapshots installed", fixture.name);
    if kills >= KILLS {
        hits.ensure_all()?;
        ensure!(installed > 0 && statistics.revisions_by_snapshot > 0, "{statistics:?}");
        ensure!(statistics.bases > 1, "{statistics:?}");
    }
    Ok(())
}

/// Counters by name, for printing.
type Counts = BTreeMap<&'static str, usize>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_anywhere_3_5_to_3_6() -> Result<()> {
    Box::pin(kills(Version::V3_5, Version::V3_6, 356)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_anywhere_3_7_to_3_7() -> Result<()> {
    Box::pin(kills(Version::V3_7, Version::V3_7, 377)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_anywhere_3_6_to_3_5() -> Result<()> {
    Box::pin(kills(Version::V3_6, Version::V3_5, 365)).await
}
