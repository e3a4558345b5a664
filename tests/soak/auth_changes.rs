//! Measures replication lag with auth enabled on both clusters, while users, passwords and roles
//! change under load. Also tests a failover during a long backlog of users.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, ConnectOptions, Permission};
use etcd_syncer_harness::{Cluster, PATIENCE, Pair, Version, eventually, report};
use tokio::task::JoinSet;

use crate::lag_recorder::{delays, observe, show};
use crate::settings::{setting, sized};

const PUTS_PER_SECOND: usize = 2_000;
const WORKERS: usize = 20;
const PREFIX: &str = "app/";
const PASSWORD: &str = "Vb7-long-password";

async fn client(cluster: &Cluster, name: &str) -> Result<Client> {
    let options = ConnectOptions::new().with_user(name, PASSWORD);
    Client::connect(cluster.client_endpoints(), Some(options))
        .await
        .with_context(|| format!("log in as {name}"))
}

/// Creates root and the writing user, and enables auth. Password hashes use the default bcrypt
/// cost.
async fn enable_auth(primary: &Cluster) -> Result<()> {
    let mut client = primary.client().await?;
    client.user_add("root", PASSWORD, None).await?;
    client.user_grant_role("root", "root").await?;
    client.role_add("writer").await?;
    let all = Permission::read_write(PREFIX).with_prefix();
    client.role_grant_permission("writer", all).await?;
    client.user_add("app", PASSWORD, None).await?;
    client.user_grant_role("app", "writer").await?;
    client.auth_enable().await?;
    Ok(())
}

/// Sends one writer's share of the puts, each to a new key.
async fn write(client: Client, worker: usize, seconds: usize) -> Result<usize> {
    let mut kv = client.kv_client();
    let each = PUTS_PER_SECOND / WORKERS;
    let started = Instant::now();
    let mut done = 0;
    while done < each * seconds {
        let due = Duration::from_secs_f64(done as f64 / each as f64);
        tokio::time::sleep(due.saturating_sub(started.elapsed())).await;
        let key = format!("{PREFIX}{worker:02}/{done:06}");
        match kv.put(key, [7; 256], None).await {
            Ok(_) => done += 1,
            // The auth revision changed between authenticating this request and applying it. etcd
            // expects clients to retry.
            Err(error) if error.to_string().contains("auth store is old") => {}
            Err(error) => return Err(error).context("a put failed"),
        }
    }
    Ok(done)
}

/// Each second, adds a user, grants it a role and changes its password. Deletes every second user
/// again.
async fn change_users(mut root: Client, seconds: usize) -> Result<()> {
    for second in 0..seconds {
        let started = Instant::now();
        let name = format!("guest-{second}");
        root.user_add(&name, "initial-password", None).await?;
        root.user_grant_role(&name, "writer").await?;
        root.user_change_password(&name, PASSWORD).await?;
        if second % 2 == 0 {
            root.user_delete(&name).await?;
        }
        tokio::time::sleep(Duration::from_secs(1).saturating_sub(started.elapsed())).await;
    }
    Ok(())
}

async fn under_load(from: Version, to: Version) -> Result<()> {
    let seconds = setting("SECONDS", sized(30, 5))?;
    let cluster = |version| Cluster::builder(version).with_real_bcrypt_cost();
    let pair = Pair::builder(cluster(from), cluster(to))
        .with_primary_endpoints()
        // Preserving revisions at this rate would itself cause a lag of up to the replay limit.
        .args(["--primary-user=root", "--revisions=any"])
        .env("ETCD_SYNCER_STANDBY_PASSWORD", "Qw3-standby-password")
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", PASSWORD);
    let mut pair = Box::pin(pair.start()).await?;
    let primary = &pair.primary;
    let standby = &pair.standby;
    let syncer = &mut pair.syncer;
    enable_auth(primary).await?;
    syncer
        .wait_status("auth is enabled", PATIENCE, |status| {
            status["standby_users"]["auth_enabled"] == true
        })
        .await?;
    let on_primary = observe(client(primary, "root").await?, PREFIX).await?;
    let on_standby = observe(client(standby, "root").await?, PREFIX).await?;
    let mut writers = JoinSet::new();
    for worker in 0..WORKERS {
        writers.spawn(write(client(primary, "app").await?, worker, seconds));
    }
    let started = Instant::now();
    let changing = tokio::spawn(change_users(client(primary, "root").await?, seconds));
    let mut written = 0;
    while let Some(done) = writers.join_next().await {
        written += done??;
    }
    let rate = written as f64 / started.elapsed().as_secs_f64();
    changing.await??;
    println!("{from:?} -> {to:?}: {written} puts, {rate:.0} per second, both with auth");
    tokio::time::sleep(Duration::from_secs(3)).await;
    let delays = delays(&on_primary, &on_standby, true);
    show("puts", &delays);
    println!("{}", syncer.status().await?["standby_users"]);
    ensure!(delays.len() == written, "only {} puts were replicated", delays.len());
    let last = delays.last().context("no put")?;
    ensure!(*last < 1_000, "more than a second behind: {last} ms");
    // A user that was not deleted can log in with its latest password.
    client(standby, "guest-1").await?;
    ensure!(client(standby, "guest-2").await.is_err(), "the deleted user guest-2 can log in");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_under_load_3_5_to_3_6() -> Result<()> {
    Box::pin(under_load(Version::V3_5, Version::V3_6)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_under_load_3_7() -> Result<()> {
    Box::pin(under_load(Version::V3_7, Version::V3_7)).await
}

/// `promote` gives up on an instance that makes no progress for a minute.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_waits_while_passwords_are_hashed_for_over_a_minute() -> Result<()> {
    let slow = Cluster::builder(Version::V3_6).extra_args(["--bcrypt-cost", "14"]);
    let mut pair = Pair::builder(Version::V3_6, slow)
        .args(["--revisions=any", "--standby-timeout=1m"])
        .start()
        .await?;
    let mut client = pair.primary.client().await?;
    for number in 0..100 {
        client.user_add(format!("user-{number}"), PASSWORD, None).await?;
    }
    let index = pair.primary.status(0).await?.raft_index();
    let has_all = |status: &serde_json::Value| status["raft"]["committed"].as_u64() >= Some(index);
    pair.syncer.wait_status("all entries", PATIENCE, has_all).await?;
    // The instance needs the primary's version before it can apply the first user.
    let mut standby = pair.standby.client().await?;
    eventually("the first user", PATIENCE, async || Ok(standby.user_get("user-0").await?)).await?;
    pair.primary.kill(0)?;

    let started = Instant::now();
    report("promote", &pair.standby, &["--yes"]).await?;
    ensure!(started.elapsed().as_secs() > 60, "the standby was too fast");
    ensure!(standby.user_list().await?.users().len() == 100);
    Ok(())
}
