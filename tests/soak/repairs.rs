//! Tests `check` and `check --repair` under 2,000 writes per second: they must report no false
//! differences, and must find every kind of planted difference.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Permission, PutOptions, TxnOp};
use etcd_syncer_harness::{Cluster, Pair, Version, command, damage_standby};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const ROUNDS: usize = 10;
const PUTS_PER_SECOND: usize = 2_000;
const WORKERS: usize = 20;
const KEYS: usize = 20_000;
/// The number of planted key differences of each kind.
const EACH: usize = 12;
const USERS: usize = 6;
const ROLES: usize = 5;

/// Puts, and occasionally deletes, keys that only this worker uses.
async fn write(client: Client, worker: usize, total: Arc<AtomicUsize>, stop: Arc<AtomicBool>) {
    let mut kv = client.kv_client();
    let each = PUTS_PER_SECOND / WORKERS;
    let started = Instant::now();
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let due = Duration::from_secs_f64(number as f64 / each as f64);
        tokio::time::sleep(due.saturating_sub(started.elapsed())).await;
        let key = format!("busy/{worker}/{}", number % 500);
        let done = if number % 7 == 0 {
            kv.delete(key, None).await.map(drop)
        } else {
            kv.put(key, number.to_string(), None).await.map(drop)
        };
        if done.is_ok() {
            total.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn fill(client: &mut Client) -> Result<()> {
    for number in 0..KEYS {
        client.put(format!("still/{number:05}"), "right", None).await?;
    }
    for number in 0..ROLES {
        let role = format!("role-{number}");
        client.role_add(&role).await?;
        let all = Permission::read("still/").with_prefix();
        client.role_grant_permission(&role, all).await?;
    }
    for number in 0..USERS {
        client.user_add(format!("user-{number}"), "password", None).await?;
    }
    Ok(())
}

/// Plants differences in the standby.
async fn plant(standby: &Cluster) -> Result<()> {
    let mut client = standby.client().await?;
    let lease = client.lease_grant(3_600, None).await?.id();
    for number in 0..EACH {
        let key = |kind: usize| format!("still/{:05}", kind * 1_000 + number);
        let leased = PutOptions::new().with_lease(lease);
        let ops = vec![
            TxnOp::put(key(1), "wrong", None),
            TxnOp::delete(key(2), None),
            TxnOp::put(format!("{}-more", key(3)), "", None),
            TxnOp::put(key(4), "right", Some(leased)),
        ];
        damage_standby(&client, ops).await?;
    }
    for number in 0..USERS {
        if number % 2 == 0 {
            client.user_delete(format!("user-{number}")).await?;
        } else {
            client.user_grant_role(format!("user-{number}"), "role-0").await?;
        }
    }
    for number in 0..ROLES {
        let more = Permission::write(format!("x-{number}"));
        client.role_grant_permission(format!("role-{number}"), more).await?;
    }
    Ok(())
}

async fn check(pair: &Pair, more: &[&str]) -> Result<(i32, Value)> {
    let urls = pair.primary.endpoints();
    let args = [&["--json", "--primary-endpoints", &urls][..], more].concat();
    let output = command("check", &pair.standby, &args).await?;
    let code = output.code.context("a code")?;
    Ok((code, output.json()?))
}

/// Simulates disk corruption by editing a value in one member's database file.
async fn corrupt(primary: &mut Cluster, member: usize) -> Result<()> {
    primary.stop(member).await?;
    let path = primary.database(member)?;
    let mut bytes = std::fs::read(&path)?;
    let offset = bytes.windows(5).position(|window| window == b"right");
    let offset = offset.context("a value")?;
    bytes[offset..offset + 5].copy_from_slice(b"wrong");
    std::fs::write(path, bytes)?;
    primary.restart(member).await
}

async fn compare(from: Version, to: Version) -> Result<()> {
    let pair = Pair::builder(Cluster::builder(from).members(3), to).with_primary_endpoints();
    let mut pair = Box::pin(pair.start()).await?;
    let mut client = pair.primary.client().await?;
    fill(&mut client).await?;
    let total = Arc::new(AtomicUsize::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let mut workers = JoinSet::new();
    for worker in 0..WORKERS {
        let total = Arc::clone(&total);
        let stop = Arc::clone(&stop);
        workers.spawn(write(client.clone(), worker, total, stop));
    }
    let start_time = Instant::now();
    for round in 0..ROUNDS {
        let mode: &[&str] = if round % 2 == 0 { &[] } else { &["--quick"] };
        let (code, report) = check(&pair, mode).await?;
        ensure!(code == 0, "round {round}: {report}");
        println!("round {round} {mode:?}: {} keys in {} s", report["keys"], report["seconds"]);
    }
    let written = total.load(Ordering::Relaxed) as f64;
    let rate = written / start_time.elapsed().as_secs_f64();
    println!("{from} -> {to}: {ROUNDS} comparisons under {rate:.0} writes/s, no difference");

    plant(&pair.standby).await?;
    let (code, report) = check(&pair, &["--repair"]).await?;
    println!("{report:#}");
    ensure!(code == 0, "{report}");
    let found = &report["repaired"];
    for kind in ["value", "missing", "extra", "leased"] {
        ensure!(found["differences"][kind]["count"] == EACH, "{kind}: {report}");
    }
    let users = found["users"].as_array().context("a list")?.len();
    ensure!(users == USERS + ROLES, "{report}");

    let corrupted = (pair.primary.leader().await? + 1) % 3;
    corrupt(&mut pair.primary, corrupted).await?;
    let id = pair.primary.member_id(corrupted)?;
    let (code, report) = check(&pair, &["--members"]).await?;
    ensure!(code == 1, "{report}");
    ensure!(report["verdict"] == json!({"off": [format!("{id:x}")]}), "{report}");
    println!("found {} differences", 4 * EACH + users + 1);
    // Replace the member, as the report advises.
    pair.primary.remove_member(id).await?;
    pair.primary.add_member().await?;
    let (code, report) = check(&pair, &["--members"]).await?;
    ensure!(code == 0, "{report}");
    stop.store(true, Ordering::Relaxed);
    workers.join_all().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sixty_differences_are_found_and_repaired_under_load() -> Result<()> {
    Box::pin(compare(Version::V3_5, Version::V3_6)).await
}
