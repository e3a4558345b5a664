//! Tests two instances of one stream: the active one writes, and the passive one takes over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use tokio::net::TcpStream;

use crate::harness::{
    Cluster, Login, Syncer, Version, attach_pair, command, eventually, read_keys, wait_phase,
    wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(20);

async fn count(mut client: Client, stop: Arc<AtomicBool>) -> Result<()> {
    for number in 0_u32.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("count/{:02}", number % 20);
        client.put(key, number.to_string(), None).await?;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

async fn secured(version: Version) -> Result<Cluster> {
    let cluster = Cluster::builder(version);
    cluster.secured(Login::Certificates).start().await
}

/// Asserts that `syncer` becomes active and writes a batch before the timeout.
async fn takes_over(syncer: &mut Syncer, within: Duration) -> Result<()> {
    let started = Instant::now();
    let streams = syncer.wait_status("it writes", within, |status| {
        status["phase"] == "streaming" && status["batches"]["written"].as_u64() > Some(0)
    });
    streams.await?;
    println!("took over within {:.2?}", started.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passive_instance_takes_over_from_the_active_one() -> Result<()> {
    let primary = secured(Version::V3_5).await?;
    let standby = secured(Version::V3_6).await?;
    let args = ["--history=keep", "--lock-ttl=2s"];
    let [mut one, mut two] = attach_pair(&primary, &standby, &args).await?;
    primary.client().await?.put("first", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    let waiting = two.get("/readyz").await?;
    ensure!(waiting.status == 200, "{waiting:?}");
    let port = two.peer_url().replace("https://", "");
    ensure!(TcpStream::connect(&port).await.is_err(), "{port} is open");
    let status = two.status().await?;
    let holder = status["waiting_for"].as_str().context("a reason")?;
    ensure!(holder.contains(&one.peer_url()), "{holder}");

    let stop = Arc::new(AtomicBool::new(false));
    let counting = tokio::spawn(count(primary.client().await?, Arc::clone(&stop)));
    one.kill()?;
    takes_over(&mut two, Duration::from_secs(10)).await?;
    one.respawn()?;
    wait_phase(&mut one, "waiting").await?;

    two.terminate()?;
    takes_over(&mut one, Duration::from_secs(3)).await?;
    let code = two.wait_exit(Duration::from_secs(5)).await?;
    ensure!(code == Some(0), "{code:?}: {}", two.log()?);
    two.respawn()?;
    wait_phase(&mut two, "waiting").await?;

    one.pause()?;
    takes_over(&mut two, SOON).await?;
    one.resume()?;
    wait_phase(&mut one, "waiting").await?;
    ensure!(two.status().await?["phase"] == "streaming", "both gave up");

    stop.store(true, Ordering::Relaxed);
    counting.await??;
    let same = wait_same_keys_and_values(&primary, &standby, Duration::from_secs(20)).await;
    same.with_context(|| {
        format!(
            "{}\n{}",
            one.log().unwrap_or_default(),
            two.log().unwrap_or_default()
        )
    })?;
    let (_, there) = read_keys(&primary.client().await?).await?;
    let (_, here) = read_keys(&standby.client().await?).await?;
    for (key, stored) in there {
        let copy = here.get(&key).context("a key")?;
        ensure!(copy.version == stored.version, "{copy:?} for {stored:?}");
    }
    Ok(())
}

/// On an aligned standby, the new lock holder writes nothing until the next entry arrives, so the
/// checkpoint still records the previous holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_lock_holder_is_replaced_early_and_restarts_as_passive() -> Result<()> {
    let primary = secured(Version::V3_6).await?;
    let standby = secured(Version::V3_7).await?;
    let args = ["--history=keep", "--lock-ttl=60s"];
    let [mut one, mut two] = attach_pair(&primary, &standby, &args).await?;
    primary.client().await?.put("first", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    one.kill()?;
    wait_phase(&mut two, "streaming").await?;
    one.respawn()?;
    wait_phase(&mut one, "waiting").await?;
    // Longer than an instance needs to conclude that the lock has no holder.
    tokio::time::sleep(Duration::from_secs(2)).await;
    primary.client().await?.put("second", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    for (replica, phase, turns) in [(&one, "waiting", 1), (&two, "streaming", 1)] {
        let log = replica.log()?;
        ensure!(replica.status().await?["phase"] == phase, "{log}");
        ensure!(log.matches("acquired the lock").count() == turns, "{log}");
    }
    // A lone instance resumes without waiting for its own previous lock to expire.
    one.kill()?;
    two.kill()?;
    two.respawn()?;
    wait_phase(&mut two, "streaming").await
}

/// The first instance acquires the lock, but its peer URL is not registered with the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_that_cannot_join_hands_over_the_lock() -> Result<()> {
    let primary = secured(Version::V3_7).await?;
    let mut standby = secured(Version::V3_4).await?;
    let builder = || Syncer::builder(&primary, &standby);
    let [one, two] = [builder()?, builder()?].map(|builder| builder.args(["--lock-ttl=2s"]));
    primary.add_learner(&two.peer_url()).await?;
    let mut one = one.spawn()?;
    one.wait_status("it has the lock", SOON, |status| {
        let why = status["waiting_for"].as_str();
        why.is_some_and(|why| why.contains("occupies the learner slot"))
    })
    .await?;
    let mut two = two.spawn()?;
    wait_phase(&mut two, "waiting").await?;
    takes_over(&mut two, SOON).await?;
    wait_phase(&mut one, "waiting").await?;
    eventually("it says that it could not take over", SOON, async || {
        let ready = one.get("/readyz").await?;
        ensure!(ready.status == 503, "{ready:?}");
        let why = "if that learner is another instance of this stream";
        ensure!(ready.body.contains(why), "{ready:?}");
        Ok(())
    })
    .await?;

    // No instance writes while the standby is unresponsive, and one resumes afterwards.
    standby.pause(0)?;
    primary.client().await?.put("late", "", None).await?;
    eventually("the lock has expired", SOON, async || {
        ensure!(two.log()?.contains("the lock has expired"), "it is not");
        Ok(())
    })
    .await?;
    standby.resume(0)?;
    wait_same_keys_and_values(&primary, &standby, SOON).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_instances_exit_after_a_promotion() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6).start().await?;
    let standby = Cluster::builder(Version::V3_7).start().await?;
    let [mut one, mut two] = attach_pair(&primary, &standby, &[]).await?;
    primary.client().await?.put("a", "b", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    primary.kill(0)?;
    let args = ["--yes", "--standby-timeout=20s"];
    let output = command("promote", &standby, &args).await?;
    ensure!(output.status.success(), "{output:?}");
    let code = one.wait_exit(SOON).await?;
    ensure!(matches!(code, Some(14 | 18)), "{code:?}: {}", one.log()?);
    let code = two.wait_exit(SOON).await?;
    ensure!(matches!(code, Some(14 | 18)), "{code:?}: {}", two.log()?);
    two.respawn()?;
    let code = two.wait_exit(SOON).await?;
    ensure!(code == Some(14), "{code:?}: {}", two.log()?);
    let leases = standby.client().await?.lease_client().leases().await?;
    ensure!(leases.leases().is_empty(), "{leases:?}");
    Ok(())
}
