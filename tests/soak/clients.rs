//! Moves typical applications (watches, locks, an election, a writer) to the standby by switchover
//! and failover. They are the Go program in `clients/`, which uses etcd's official client.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::go_client::{ANSWERS_WITHIN, GoClient};
use crate::harness::{Cluster, Login, PASSWORD, Syncer, Version, attach, cases, report};

/// Large enough that revisions are merged, and small enough for the standby to catch up quickly.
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

    async fn ask(&mut self, order: &str) -> Result<Value> {
        self.0.send_command(order).await
    }

    /// Moves the clients to the standby, lets them release their locks, and returns their
    /// observations.
    async fn moved_to(&mut self, standby: &Cluster) -> Result<Value> {
        let address = standby.client_address(0)?;
        self.ask(&format!("move {address}")).await?;
        let seen = self.ask("end").await?;
        println!("{seen:#}");
        Ok(seen)
    }
}

/// Waits until the standby has caught up and is at the primary's revision. While padding revisions
/// are outstanding, a lagging watcher could miss deletions.
async fn wait_for_all(primary: &Cluster, syncer: &mut Syncer) -> Result<()> {
    let wanted = primary
        .status(0)
        .await?
        .header()
        .map(|header| header.revision());
    let has_it = |status: &Value| {
        let revision = &status["revision"];
        revision["primary"].as_i64() >= wanted
            && status["lag"]["entries"] == 0
            && revision["standby"] == revision["primary"]
    };
    let waiting = syncer.wait_status("the burst", ANSWERS_WITHIN, has_it);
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

async fn switched(
    (from, to): (Version, Version),
    login: Option<Login>,
    history: &str,
) -> Result<Value> {
    println!("{from:?} -> {to:?}");
    let cluster = |version| {
        let builder = Cluster::builder(version);
        match login {
            Some(login) => builder.secured(login).start(),
            None => builder.start(),
        }
    };
    let (primary, standby) = tokio::try_join!(cluster(from), cluster(to))?;
    let mut syncer = attach(&primary, &standby, &[history]).await?;
    // Start the clients after the first revisions, which are merged and will be compacted.
    let mut client = primary.client().await?;
    for number in 0..20 {
        client.put(format!("first/{number}"), "", None).await?;
    }
    wait_for_all(&primary, &mut syncer).await?;
    let mut clients = Clients::start(&primary, &standby, 10).await?;
    clients.ask(BURST).await?;
    wait_for_all(&primary, &mut syncer).await?;
    clients.ask("cut").await?;
    clients.ask(BURST).await?;

    let urls = primary.endpoints();
    let mut args = vec!["--yes".to_owned(), format!("--primary-endpoints={urls}")];
    if let Some(security) = primary.security() {
        let password = primary.data_dir(0)?.with_file_name("password");
        std::fs::write(&password, PASSWORD)?;
        args.push(format!("--primary-cacert={}", security.ca_file()));
        args.push(format!("--primary-password-file={}", password.display()));
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = report("switch", &standby, &args).await?;
    println!("{:#}", done["steps"]);
    // The standby was not seeded, so its first revisions were merged.
    ensure!(done["clients"] == "merged", "{done}");

    let seen = clients.moved_to(&standby).await?;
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
        let seen = Box::pin(switched(*pair, None, "--history=keep")).await?;
        ensure!(seen["changes"]["skipped"] == 0, "{}", seen["changes"]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_only_pauses_clients_with_a_password() -> Result<()> {
    let pair = (Version::V3_6, Version::V3_6);
    let switched = switched(pair, Some(Login::Passwords), "--history=auto");
    Box::pin(switched).await.map(drop)
}

/// The primary is killed, and its last thousand revisions never reach the standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_with_data_loss_cancels_watches() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).start();
    let (mut primary, standby) = tokio::try_join!(cluster(), cluster())?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let mut clients = Clients::start(&primary, &standby, 30).await?;
    clients.ask(BURST).await?;
    wait_for_all(&primary, &mut syncer).await?;
    syncer.kill()?;
    clients.ask("burst 1000").await?;
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    println!("{:#}", done["steps"]);
    ensure!(done["clients"] == "beyond", "{done}");

    let seen = clients.moved_to(&standby).await?;
    for watch in ["changes", "quiet"] {
        let error = seen[watch]["error"].as_str().unwrap_or_default();
        ensure!(error.contains(COMPACTED), "{watch}: {error:?}");
    }
    check_locks(&seen)
}
