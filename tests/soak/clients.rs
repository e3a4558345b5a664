//! Moves typical applications (watches, locks, an election, a writer) to the standby by switchover
//! and failover. They are the Go program in `clients/`, which uses etcd's official client.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Login, PASSWORD, Pair, Version, as_strs, cases, command, report,
};
use serde_json::{Value, json};

use etcd_syncer_harness::go_client::{GoClient, RESPONSE_TIMEOUT};

/// Small enough for the standby to catch up without merging revisions.
const BURST: &str = "burst 3000";
const COMPACTED: &str = "required revision has been compacted";

struct Clients(GoClient);

impl Clients {
    /// Returns once every client is established on the primary.
    async fn start(primary: &Cluster, standby: &Cluster, ttl: u32) -> Result<Self> {
        let mut args = vec![format!("-ttl={ttl}")];
        if let Some((one, other)) = primary.security().zip(standby.security()) {
            args.push(format!("-user=root:{PASSWORD}"));
            args.push(format!("-cacert={},{}", one.ca_file(), other.ca_file()));
        }
        args.push(primary.client_address(0)?);
        GoClient::start("clients", &args).await.map(Self)
    }

    async fn send(&mut self, command: &str) -> Result<Value> {
        self.0.send_command(command).await
    }

    /// Moves the clients to the standby, lets them release their locks, and returns their
    /// observations.
    async fn move_to(&mut self, standby: &Cluster) -> Result<Value> {
        let address = standby.client_address(0)?;
        self.send(&format!("move {address}")).await?;
        let seen = self.send("end").await?;
        println!("{seen:#}");
        Ok(seen)
    }
}

/// Waits until the standby has caught up and is at the primary's revision. While padding revisions
/// are outstanding, a lagging watcher could miss deletions.
async fn wait_caught_up(pair: &mut Pair) -> Result<()> {
    let expected = pair.primary.status(0).await?.header().map(|header| header.revision());
    let is_replicated = |status: &Value| {
        let revision = &status["revision"];
        revision["primary"].as_i64() >= expected
            && status["lag"]["entries"] == 0
            && revision["standby"] == revision["primary"]
    };
    let waiting = pair.syncer.wait_status("the burst", RESPONSE_TIMEOUT, is_replicated);
    waiting.await.map(drop)
}

/// Checks that each lock keeps its owner across the move, and that the waiters then acquire it one
/// at a time.
fn check_locks(seen: &Value) -> Result<()> {
    let held = &seen["held"];
    ensure!(held["is_owner"] == true, "{held}");
    ensure!(held["session_ended"] == false, "{held}");
    ensure!(held["early"] == 0 && held["got"] == 3, "{held}");
    let orphaned = &seen["orphaned"];
    ensure!(orphaned["got"] == 1, "{orphaned}");
    for lock in [held, orphaned] {
        ensure!(lock["most_owners"] == 1, "{lock}");
    }
    let observed = seen["election"]["observed"].as_array();
    let observed = observed.context("an observer")?;
    let last = [json!("first again"), json!("second")];
    ensure!(observed.ends_with(&last), "{observed:?}");
    Ok(())
}

async fn run_switchover(
    (from, to): (Version, Version),
    login: Option<Login>,
    history: &str,
) -> Result<Value> {
    println!("{from:?} -> {to:?}");
    let cluster = |version| {
        let builder = Cluster::builder(version);
        match login {
            Some(login) => builder.secured(login),
            None => builder,
        }
    };
    let pair = Pair::builder(cluster(from), cluster(to)).args([history]);
    let mut pair = Box::pin(pair.start()).await?;
    // Start the clients after the first revisions, which are merged and will be compacted.
    let mut client = pair.primary.client().await?;
    for number in 0..20 {
        client.put(format!("first/{number}"), "", None).await?;
    }
    wait_caught_up(&mut pair).await?;
    let mut clients = Clients::start(&pair.primary, &pair.standby, 10).await?;
    clients.send(BURST).await?;
    wait_caught_up(&mut pair).await?;
    clients.send("cut").await?;
    clients.send(BURST).await?;
    // A switchover merges a backlog, and then compacts the revisions that the clients need.
    wait_caught_up(&mut pair).await?;

    let urls = pair.primary.endpoints();
    let mut args = vec!["--yes".to_owned(), format!("--primary-endpoints={urls}")];
    if let Some(security) = pair.primary.security() {
        let password = pair.primary.data_dir(0)?.with_file_name("password");
        std::fs::write(&password, PASSWORD)?;
        args.push(format!("--primary-cacert={}", security.ca_file()));
        args.push(format!("--primary-password-file={}", password.display()));
    }

    args.push("--json".to_owned());
    let done = command("switch", &pair.standby, &as_strs(&args)).await?.opened_report()?;
    println!("{:#}", done["steps"]);
    // The standby was not seeded, so its first revisions were merged.
    ensure!(done["clients"] == "merged", "{done}");

    let seen = clients.move_to(&pair.standby).await?;
    check_locks(&seen)?;
    for lock in ["held", "orphaned", "election"] {
        ensure!(seen[lock]["errors"] == json!({}), "{}", seen[lock]);
    }
    for watch in ["changes", "quiet"] {
        let watch = &seen[watch];
        let is_compared = watch["events"].as_u64() > Some(0);
        ensure!(is_compared && watch["error"].is_null(), "{watch}");
        for what in ["stale", "back", "unknown"] {
            ensure!(watch[what] == 0, "{what}: {watch}");
        }
    }
    ensure!(seen["writer"]["lost"] == 0, "{}", seen["writer"]);
    Ok(seen)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_only_pauses_clients() -> Result<()> {
    let pairs = [
        (Version::V3_6, Version::V3_6),
        (Version::V3_4, Version::V3_4),
        (Version::V3_5, Version::V3_7),
    ];
    for pair in cases(&pairs) {
        let seen = Box::pin(run_switchover(*pair, None, "--history=keep")).await?;
        ensure!(seen["changes"]["skipped"] == 0, "{}", seen["changes"]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_only_pauses_clients_with_a_password() -> Result<()> {
    let pair = (Version::V3_6, Version::V3_6);
    let running = run_switchover(pair, Some(Login::Passwords), "--history=auto");
    Box::pin(running).await.map(drop)
}

/// The primary is killed, and its last thousand revisions never reach the standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_with_data_loss_cancels_watches() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let mut clients = Clients::start(&pair.primary, &pair.standby, 30).await?;
    clients.send(BURST).await?;
    wait_caught_up(&mut pair).await?;
    pair.syncer.kill()?;
    clients.send("burst 1000").await?;
    pair.primary.kill(0)?;
    let done = report("promote", &pair.standby, &["--yes"]).await?;
    println!("{:#}", done["steps"]);
    ensure!(done["clients"] == "beyond", "{done}");

    let seen = clients.move_to(&pair.standby).await?;
    for watch in ["changes", "quiet"] {
        let error = seen[watch]["error"].as_str().unwrap_or_default();
        ensure!(error.contains(COMPACTED), "{watch}: {error:?}");
    }
    check_locks(&seen)
}
