//! Moves a real Kubernetes API server to the standby, and checks its clients (informers, a
//! controller and a leader election), which are the Go program in `kubernetes/clients/`. The
//! submodules test the Kubernetes guide and manifests.

mod guide;
mod machine;
mod manifests;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    ApiServer, Pair, TcpProxy, Version, attach_seeded, clusters, eventually, read_keys, report,
};
use serde_json::{Map, Value, json};

use etcd_syncer_harness::go_client::{GoClient, RESPONSE_TIMEOUT};

const BURST: &str = "burst 3000";
/// Written while the standby is paused, so that these revisions arrive as a backlog.
const BACKLOG: &str = "burst 1000";
/// Written after the instance is killed, so that the failover loses them.
const LOST: &str = "burst 1000";
/// How long the clients run before and after a move.
const WORK: Duration = Duration::from_secs(5);
/// Informers need 5 seconds even on an idle machine.
const CONSISTENT_WITHIN: Duration = Duration::from_secs(20);
const CONFLICTS_WITHIN_MS: i64 = 1_000;
/// The leader election lease duration of Kubernetes' own components.
const LEASE: &str = "15s";
/// Long enough for an API server restart or a promotion on a busy machine.
const LONG_LEASE: &str = "60s";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Server {
    KeepsRunning,
    Restarts,
}

struct Fixture {
    pair: Pair,
    api: ApiServer,
    /// The API server's one address for etcd.
    etcd: TcpProxy,
    clients: GoClient,
}

impl Fixture {
    /// A leader steps down after two thirds of `lease` without a response.
    async fn start(lease: &str) -> Result<Self> {
        let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
        let etcd = TcpProxy::to(&primary.client_address(0)?).await?;
        let servers = format!("--etcd-servers={}", etcd.url);
        let api = ApiServer::start(vec![servers]).await?;
        let mut args = api.access("-cacert");
        args.push(format!("-lease={lease}"));
        let clients = GoClient::start("kubernetes/clients", &args).await?;
        let syncer = attach_seeded(&primary, &mut standby).await?;
        Ok(Self { pair: Pair { syncer, primary, standby }, api, etcd, clients })
    }

    /// Points the API server at the standby. If the API server is restarted, waits until it is
    /// ready.
    async fn move_to_standby(&mut self, server: Server) -> Result<()> {
        let to = self.pair.standby.client_address(0)?;
        self.clients.send_command("moved").await?;
        if server == Server::Restarts {
            self.api.kill()?;
            self.etcd.redirect_to(&to);
            self.api.restart().await?;
        } else {
            self.etcd.redirect_to(&to);
        }
        Ok(())
    }

    /// The objects that the informers should have, with the revisions and contents stored in etcd.
    async fn stored(&self) -> Result<Value> {
        let (_, keys) = read_keys(&self.pair.standby.client().await?).await?;
        let mut objects = Map::new();
        for (key, stored) in keys {
            let key = String::from_utf8_lossy(&key);
            let name = key.strip_prefix("/registry/").unwrap_or_default();
            let Some((kind, name)) = name.split_once("/default/") else {
                continue;
            };
            if kind == "configmaps" || kind == "secrets" {
                let value: Value = serde_json::from_slice(&stored.value)?;
                let number = value["metadata"]["annotations"]["number"].as_str();
                let number: i64 = number.context("an unknown object")?.parse()?;
                let revision = stored.mod_revision.to_string();
                let object = json!({"resource_version": revision, "number": number});
                objects.insert(format!("{kind}/{name}"), object);
            }
        }
        Ok(Value::Object(objects))
    }

    /// Waits until informers and lists match etcd; writes must be paused. Returns the time that
    /// this took after the API server had reconnected to etcd, which it retries with a growing
    /// backoff.
    async fn wait_consistent(&mut self) -> Result<Duration> {
        let stored = self.stored().await?;
        self.clients.send_command("list").await?;
        let started = Instant::now();
        eventually("informers match etcd", CONSISTENT_WITHIN, async || {
            for command in ["seen", "list"] {
                let found = self.clients.send_command(command).await?;
                let wrong = differences(&stored, &found);
                ensure!(wrong.is_empty(), "{command}: {} wrong: {wrong:?}", wrong.len());
            }
            Ok(())
        })
        .await?;
        Ok(started.elapsed())
    }

    /// Runs the clients on the standby, then checks everything that they observed since they
    /// started.
    async fn check(&mut self, server: Server) -> Result<Value> {
        tokio::time::sleep(WORK).await;
        self.clients.send_command("touch").await?;
        self.clients.send_command("pause").await?;
        self.wait_consistent().await?;
        let seen = self.clients.send_command("report").await?;
        println!("{server:?}: {seen:#}");
        let controller = &seen["controller"];
        ensure!(controller["lost"] == 0, "{controller}");
        let conflicts = controller["conflicts_ms"].as_array();
        let is_early = |at: &Value| (0..=CONFLICTS_WITHIN_MS).contains(&at.as_i64().unwrap_or(-1));
        ensure!(conflicts.is_some_and(|all| all.iter().all(is_early)), "{controller}");
        let elected = json!({"leaders": ["first"], "ended": 0, "most_leaders": 1});
        ensure!(seen["election"] == elected, "{seen}");
        Ok(seen)
    }
}

/// Describes the objects that differ.
fn differences(expected: &Value, found: &Value) -> Vec<String> {
    let (Some(expected), Some(found)) = (expected.as_object(), found.as_object()) else {
        return vec!["no objects".to_owned()];
    };
    let names = expected.keys().chain(found.keys().filter(|name| !expected.contains_key(*name)));
    let wrong = names.filter(|name| expected.get(*name) != found.get(*name));
    let wrong =
        wrong.map(|name| format!("{name}: {:?}, not {:?}", found.get(name), expected.get(name)));
    wrong.collect()
}

async fn run_switchover(server: Server, is_busy: bool) -> Result<()> {
    println!("switch, the API server {server:?}, after a burst: {is_busy}");
    let lease = match server {
        Server::KeepsRunning => LEASE,
        Server::Restarts => LONG_LEASE,
    };
    let mut fixture = Fixture::start(lease).await?;
    if is_busy {
        fixture.pair.standby.pause(0)?;
        fixture.clients.send_command(BACKLOG).await?;
        fixture.pair.standby.resume(0)?;
    } else {
        tokio::time::sleep(WORK).await;
    }
    let done = fixture.pair.switch_ahead_of_clients(&[]).await;
    let done = done.with_context(|| fixture.pair.syncer.log().unwrap_or_default())?;
    println!("{:#}", done["steps"]);
    ensure!(done["clients"] == "same", "{done}");
    fixture.move_to_standby(server).await?;
    let seen = fixture.check(server).await?;
    if server == Server::KeepsRunning {
        ensure!(seen["informer_errors"] == json!({}), "{seen}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubernetes_only_pauses_during_a_switchover() -> Result<()> {
    for server in [Server::KeepsRunning, Server::Restarts] {
        for is_busy in [false, true] {
            Box::pin(run_switchover(server, is_busy)).await?;
        }
    }
    Ok(())
}

/// A failover that loses the last thousand changes, which the clients have already seen.
async fn run_failover(server: Server) -> Result<()> {
    println!("promote, the API server {server:?}");
    let mut fixture = Fixture::start(LONG_LEASE).await?;
    fixture.clients.send_command(BURST).await?;
    fixture.clients.send_command("pause").await?;
    let revision = fixture.pair.primary.status(0).await?.header().map(|header| header.revision());
    let is_replicated = |status: &Value| status["revision"]["primary"].as_i64() >= revision;
    let waiting = fixture.pair.syncer.wait_status("the burst", RESPONSE_TIMEOUT, is_replicated);
    waiting.await?;
    fixture.pair.syncer.kill()?;
    fixture.clients.send_command(LOST).await?;
    fixture.pair.primary.kill(0)?;
    let done = report("promote", &fixture.pair.standby, &["--yes"]).await?;
    println!("{:#}", done["steps"]);
    ensure!(done["clients"] == "beyond", "{done}");
    fixture.move_to_standby(server).await?;
    let moved = Instant::now();
    let took = fixture.wait_consistent().await?;
    let all = moved.elapsed();
    println!("informers matched etcd after {took:?}, and {all:?} after the move");
    fixture.clients.send_command("go").await?;
    fixture.check(server).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubernetes_recovers_from_a_failover_with_data_loss() -> Result<()> {
    for server in [Server::KeepsRunning, Server::Restarts] {
        Box::pin(run_failover(server)).await?;
    }
    Ok(())
}
