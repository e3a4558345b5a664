//! Tests two instances of one stream: the active one writes, and the passive one takes over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, Login, PATIENCE, Syncer, Version, attach_pair, bound, clusters,
    command, eventually, read_keys, wait_phase, wait_same_keys_and_values,
};
use tokio::net::TcpStream;

/// Outlasts [`PATIENCE`], so a takeover shows that the instance did not wait for the expiry.
const LONG_LOCK: &str = "--lock-ttl=10m";

async fn count(mut client: Client, stop: Arc<AtomicBool>) -> Result<()> {
    for number in 0_u32.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("count/{:02}", number % 20);
        client.put(key, number.to_string(), None).await?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

fn secured(version: Version) -> ClusterBuilder {
    Cluster::builder(version).secured(Login::Certificates)
}

/// Waits until `syncer` is active and has written a batch, with a [`bound`] of `seconds`.
async fn takes_over(syncer: &mut Syncer, seconds: u64) -> Result<()> {
    let within = bound(Duration::from_secs(seconds));
    let active = syncer.wait_status("the instance takes over", within, |status| {
        status["phase"] == "streaming" && status["batches"]["written"].as_u64() > Some(0)
    });
    active.await.map(drop)
}

/// Waits until `passive` has read the holder's URL, which comes with the first key's checkpoint. An
/// early takeover needs to have seen that port open.
async fn wait_holder_known(passive: &mut Syncer, holder: &Syncer) -> Result<()> {
    let url = holder.peer_url();
    let known = passive.wait_status("the holder is known", PATIENCE, |status| {
        status["waiting_for"].as_str().is_some_and(|reason| reason.contains(&url))
    });
    known.await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passive_instance_takes_over_from_the_active_one() -> Result<()> {
    let (primary, standby) = clusters(secured(Version::V3_5), secured(Version::V3_6)).await?;
    let args = [LONG_LOCK, "--history=keep", "--exact-replay-max=24h"];
    let [mut one, mut two] = attach_pair(&primary, &standby, &args).await?;
    primary.client().await?.put("first", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    let waiting = two.get("/readyz").await?;
    ensure!(waiting.status == 200, "{waiting:?}");
    let port = two.peer_url().replace("https://", "");
    ensure!(TcpStream::connect(&port).await.is_err(), "{port} is open");
    wait_holder_known(&mut two, &one).await?;

    let stop = Arc::new(AtomicBool::new(false));
    let counting = tokio::spawn(count(primary.client().await?, Arc::clone(&stop)));
    one.kill()?;
    takes_over(&mut two, 10).await?;
    // With the default TTL, so that the lock expires during the pause below.
    one.respawn_with(&args[1..])?;
    wait_phase(&mut one, "waiting").await?;

    two.terminate()?;
    takes_over(&mut one, 3).await?;
    let code = two.wait_exit(bound(Duration::from_secs(5))).await?;
    ensure!(code == Some(0), "{code:?}: {}", two.log()?);
    two.respawn()?;
    wait_phase(&mut two, "waiting").await?;

    one.pause()?;
    takes_over(&mut two, 20).await?;
    one.resume()?;
    wait_phase(&mut one, "waiting").await?;
    ensure!(two.status().await?["phase"] == "streaming", "no instance is active");

    stop.store(true, Ordering::Relaxed);
    counting.await??;
    let same = wait_same_keys_and_values(&primary, &standby, PATIENCE).await;
    same.with_context(|| {
        format!("{}\n{}", one.log().unwrap_or_default(), two.log().unwrap_or_default())
    })?;
    let (_, keys) = read_keys(&primary.client().await?).await?;
    let (_, copies) = read_keys(&standby.client().await?).await?;
    for (key, stored) in keys {
        let copy = copies.get(&key).context("a key")?;
        ensure!(copy.version == stored.version, "{copy:?} for {stored:?}");
    }
    Ok(())
}

/// On an aligned standby, the new lock holder writes nothing until the next entry arrives, so the
/// checkpoint still records the previous holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_lock_holder_is_replaced_early_and_restarts_as_passive() -> Result<()> {
    let (primary, standby) = clusters(secured(Version::V3_6), secured(Version::V3_7)).await?;
    let args = ["--history=keep", LONG_LOCK];
    let [mut one, mut two] = attach_pair(&primary, &standby, &args).await?;
    primary.client().await?.put("first", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    wait_holder_known(&mut two, &one).await?;
    one.kill()?;
    wait_phase(&mut two, "streaming").await?;
    one.respawn()?;
    wait_phase(&mut one, "waiting").await?;
    // Longer than an instance needs to conclude that the lock has no holder. Nothing must
    // happen meanwhile.
    tokio::time::sleep(Duration::from_secs(2)).await;
    primary.client().await?.put("second", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    for (instance, phase) in [(&one, "waiting"), (&two, "streaming")] {
        let log = instance.log()?;
        ensure!(instance.status().await?["phase"] == phase, "{log}");
        ensure!(instance.events("lock-acquired")?.len() == 1, "{log}");
    }
    // With another scope, the passive instance would halt at a takeover.
    one.kill()?;
    one.add_arg("--exclude-prefix=tmp/");
    one.respawn()?;
    eventually("the other scope is reported", PATIENCE, async || {
        let ready = one.get("/readyz").await?;
        ensure!(ready.status == 503 && ready.body.contains("tmp/"), "{ready:?}");
        Ok(())
    })
    .await?;
    // A lone instance resumes without waiting for its own previous lock to expire.
    one.kill()?;
    two.kill()?;
    two.respawn()?;
    wait_phase(&mut two, "streaming").await
}

/// The first instance acquires the lock, but its peer URL is not registered with the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_that_cannot_join_hands_over_the_lock() -> Result<()> {
    let (primary, mut standby) = clusters(secured(Version::V3_7), secured(Version::V3_4)).await?;
    let builder = || Syncer::builder(&primary, &standby);
    let one = builder()?.args([LONG_LOCK]);
    let two = builder()?.args(["--lock-ttl=2s"]);
    primary.add_learner(&two.peer_url()).await?;
    let mut one = one.spawn()?;
    one.wait_status("the first instance has the lock", PATIENCE, |status| {
        status["phase"] == "joining" && status["waiting_for_id"] == "learner-slot-occupied"
    })
    .await?;
    let mut two = two.spawn()?;
    takes_over(&mut two, 20).await?;
    wait_phase(&mut one, "waiting").await?;
    eventually("the first instance is not ready", PATIENCE, async || {
        let ready = one.get("/readyz").await?;
        let has_urls = ready.body.contains(&one.peer_url()) && ready.body.contains(&two.peer_url());
        ensure!(ready.status == 503 && has_urls, "{ready:?}");
        Ok(())
    })
    .await?;

    // No instance writes while the standby is unresponsive, and one resumes afterwards.
    let expiries = two.events("lock-expired")?.len();
    standby.pause(0)?;
    primary.client().await?.put("late", "", None).await?;
    eventually("the lock has expired", PATIENCE, async || {
        ensure!(two.events("lock-expired")?.len() > expiries, "no new event");
        Ok(())
    })
    .await?;
    standby.resume(0)?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_report_a_promotion_and_leave_no_lease() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let [mut one, mut two] = attach_pair(&primary, &standby, &[]).await?;
    primary.client().await?.put("a", "b", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    primary.kill(0)?;
    let args = ["--yes", "--standby-timeout=20s"];
    command("promote", &standby, &args).await?.assert_success()?;
    wait_phase(&mut one, "promoted").await?;
    wait_phase(&mut two, "promoted").await?;
    two.kill()?;
    two.respawn()?;
    wait_phase(&mut two, "promoted").await?;
    // The phase does not show whether the signals of the killed instance have expired.
    eventually("no lease is left", PATIENCE, async || {
        let leases = standby.client().await?.lease_client().leases().await?;
        ensure!(leases.leases().is_empty(), "{leases:?}");
        Ok(())
    })
    .await
}

/// A restart of the standby renews the lease with which the active instance reported "in sync".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_instance_does_not_repeat_a_report_from_before_an_outage() -> Result<()> {
    // The minimum TTL is then 8 s, and a new leader adds the election timeout.
    let standby = Cluster::builder(Version::V3_6).extra_args(["--election-timeout=5000"]);
    let (primary, mut standby) = clusters(Version::V3_6, standby).await?;
    let [mut active, mut passive] = attach_pair(&primary, &standby, &[LONG_LOCK]).await?;
    let wait_for_report = async |passive: &Syncer| {
        eventually("the passive instance is in sync", PATIENCE, async || {
            ensure!(passive.get("/insync").await?.status == 200);
            Ok(())
        })
        .await
    };
    wait_for_report(&passive).await?;
    active.pause()?;
    passive.kill()?;
    standby.kill(0)?;
    primary.client().await?.put("missing", "", None).await?;
    standby.restart(0).await?;
    passive.respawn()?;
    wait_phase(&mut passive, "waiting").await?;

    let lease_has_expired = Instant::now() + Duration::from_secs(13);
    while Instant::now() < lease_has_expired {
        let response = passive.get("/insync").await?;
        ensure!(response.status == 503, "{response:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    active.resume()?;
    wait_for_report(&passive).await
}
