//! Moves Patroni with two PostgreSQL instances, and checks for split brain: writers continuously
//! try both instances, and only the original leader may ever accept a write.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::Permission;
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Capture as _, CertificateSpec, Cluster, Haproxy, NamedSites, PASSWORD, Process, Version,
    eventually, free_port,
};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{SOON, Writer, destination, perform, tour_length};
use etcd_syncer_harness::go_client::install;

/// Patroni's defaults are a TTL of 30 s and a cycle of 10 s.
const PAST_THE_TTL: Duration = Duration::from_secs(35);
const TWO_CYCLES: Duration = Duration::from_secs(22);

/// The `bin` directory of the newest PostgreSQL installed from Debian packages.
fn postgres_binaries() -> Result<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").context("install postgresql")?;
    let newest = versions.flatten().map(|entry| entry.path()).max();
    Ok(newest.context("install postgresql")?.join("bin"))
}

/// One Patroni and its PostgreSQL.
struct Node {
    process: Process,
    directory: tempfile::TempDir,
    patroni: PathBuf,
    port: u16,
}

impl Node {
    async fn start(name: &str, etcd: Value) -> Result<Self> {
        let patroni = install("tests/tools/patroni/install.sh").await?.join("patroni");
        let directory = tempfile::tempdir()?;
        let port = free_port()?;
        let api = format!("127.0.0.1:{}", free_port()?);
        let address = format!("127.0.0.1:{port}");
        let config = json!({
            "scope": "db",
            "name": name,
            "etcd3": etcd,
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {}, "initdb": ["no-sync", {"auth": "trust"}, {"locale": "C"}]},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "bin_dir": postgres_binaries()?,
                "data_dir": directory.path().join("data"),
                "pgpass": directory.path().join("pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "parameters": {"fsync": "off", "unix_socket_directories": directory.path()},
                "basebackup": {"checkpoint": "fast"},
            },
        });
        std::fs::write(directory.path().join("patroni.yml"), config.to_string())?;
        Ok(Self { process: spawn(&patroni, directory.path())?, directory, patroni, port })
    }

    async fn restart(&mut self) -> Result<()> {
        self.process.terminate(SOON).await?;
        self.process = spawn(&self.patroni, self.directory.path())?;
        self.wait_for("select 1").await
    }

    fn psql(&self, sql: &str) -> Result<tokio::process::Command> {
        let mut psql = tokio::process::Command::new(postgres_binaries()?.join("psql"));
        let server = format!("host=127.0.0.1 port={} user=postgres", self.port);
        psql.args(["--no-psqlrc", "--command", sql, &server]);
        Ok(psql)
    }

    /// Waits until this statement succeeds.
    async fn wait_for(&self, sql: &str) -> Result<()> {
        let waiting =
            eventually(sql, SOON, async || self.psql(sql)?.capture().await?.assert_success());
        waiting.await.with_context(|| self.process.log_excerpt())
    }
}

impl Drop for Node {
    /// PostgreSQL outlives a Patroni that is killed.
    fn drop(&mut self) {
        let _killed = self.process.kill();
        let file = self.directory.path().join("data/postmaster.pid");
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let pid = text.lines().next().and_then(|line| line.parse().ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            let _stopped = kill_process(pid, Signal::QUIT);
        }
    }
}

fn spawn(patroni: &Path, directory: &Path) -> Result<Process> {
    let mut command = Command::new(patroni);
    if geteuid().is_root() {
        // PostgreSQL does not run as root.
        command = Command::new("unshare");
        command.args(["--map-user=1000", "--map-group=1000"]);
        command.arg(patroni);
    }
    command.arg(directory.join("patroni.yml"));
    Process::spawn("patroni", command, &directory.join("log"))
}

/// How a Patroni reaches etcd.
#[derive(Clone, Copy)]
enum Route {
    Haproxy,
    /// Patroni discovers the members through HAProxy, and then connects to them directly.
    MemberList,
}

struct Database {
    /// The writers for the leader and for the replica.
    writers: [Writer; 2],
    leader: Node,
    replica: Node,
}

impl Database {
    async fn start(
        primary: &Cluster,
        haproxy: &Haproxy,
        leader: Route,
        replica: Route,
    ) -> Result<Self> {
        let mut client = primary.client().await?;
        client.role_add("patroni").await?;
        let keys = Permission::read_write("/service/").with_prefix();
        client.role_grant_permission("patroni", keys).await?;
        client.user_add("patroni", PASSWORD, None).await?;
        client.user_grant_role("patroni", "patroni").await?;
        let security = primary.security().context("the cluster has no TLS")?;
        // etcd's JSON gateway, which Patroni uses, rejects a certificate with a common name.
        let files = security.issue_like(&CertificateSpec::new("", &[]), "patroni")?;
        let etcd = |route| {
            json!({
                "hosts": [haproxy.address()],
                "use_proxies": matches!(route, Route::Haproxy),
                "protocol": "https",
                "cacert": security.ca_file(),
                "cert": files.cert,
                "key": files.key,
                "username": "patroni",
                "password": PASSWORD,
            })
        };
        let leader = Node::start("first", etcd(leader)).await?;
        leader.wait_for("create table writes ()").await?;
        let replica = Node::start("second", etcd(replica)).await?;
        replica.wait_for("select from writes").await?;
        let insert = |node: &Node| node.psql("insert into writes default values");
        let writers = [insert(&leader)?, insert(&replica)?].map(Writer::start);
        writers[0].wait_for_a_write().await?;
        Ok(Self { writers, leader, replica })
    }

    fn logs(&self) -> String {
        let [leader, replica] =
            [&self.leader, &self.replica].map(|node| node.process.log_excerpt());
        format!("the leader:\n{leader}\nthe replica:\n{replica}")
    }

    /// Restarts the replica once the leader's lease would have expired, and gives it time to take
    /// over. Without a restart, the replica would remember the leader's address, contact the
    /// leader, and not promote itself.
    async fn check(&mut self, primary: &Cluster, started: Instant) -> Result<()> {
        sleep(PAST_THE_TTL).await;
        self.replica.restart().await?;
        sleep(TWO_CYCLES).await;
        ensure!(self.writers[1].count() == 0, "promoted: {}", self.logs());
        let gap = self.writers[0].longest_gap(started).await;
        let gap = gap.with_context(|| self.logs())?;
        let mut etcd = primary.client().await?;
        let found = etcd.get("/service/db/leader", None).await?;
        let name = found.kvs().first().map(|key| key.value());
        ensure!(name == Some(b"first"), "{found:?}: {}", self.logs());
        let rows = self.writers[0].count();
        let has_all = format!("select 1 / (count(*) >= {rows})::int from writes");
        self.replica.wait_for(&has_all).await?;
        println!("  PostgreSQL: the longest time between two writes was {gap:.1?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_stays_across_moves() -> Result<()> {
    let (mut sites, haproxy) = NamedSites::production(Version::V3_6).await?;
    let mut database =
        Database::start(&sites[Paris], &haproxy, Route::Haproxy, Route::Haproxy).await?;
    for step in 0..tour_length()? {
        let started = Box::pin(perform(&mut sites, &haproxy, step)).await?;
        database.check(&sites[destination(step)], started).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_on_the_old_primary_keeps_its_lock() -> Result<()> {
    let (mut sites, haproxy) = NamedSites::production(Version::V3_6).await?;
    let mut database =
        Database::start(&sites[Paris], &haproxy, Route::MemberList, Route::Haproxy).await?;
    let started = Box::pin(perform(&mut sites, &haproxy, 0)).await?;
    database.check(&sites[Berlin], started).await?;

    // As a control, show that without etcd-syncer a second database becomes writable.
    sites.kill_instance(0);
    sleep(PAST_THE_TTL).await;
    database.replica.restart().await?;
    for writer in database.writers.iter().rev() {
        let written = writer.wait_for_a_write().await;
        written.with_context(|| database.logs())?;
    }
    println!("  without etcd-syncer, both databases accept writes");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hook_that_stops_the_old_members_moves_direct_clients() -> Result<()> {
    let (mut sites, haproxy) = NamedSites::production(Version::V3_6).await?;
    let mut database =
        Database::start(&sites[Paris], &haproxy, Route::MemberList, Route::MemberList).await?;
    let mut hook = "kill".to_owned();
    for i in 0..sites[Paris].size() {
        hook += &format!(" {}", sites[Paris].process(i)?.id());
    }
    let started = Instant::now();
    let mut switch = sites.subcommand("switch --yes --to berlin");
    switch.args(["--on-open", &hook]).capture().await?.assert_success()?;
    database.check(&sites[Berlin], started).await?;
    for i in 0..sites[Paris].size() {
        ensure!(!sites[Paris].is_running(i)?, "member {i} still runs");
    }
    Ok(())
}
