//! Runs commands and the service in a file's fixed direction, after the roles have changed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::AlarmType;
use etcd_syncer_harness::Direction::{Forward, Reverse};
use etcd_syncer_harness::{Cluster, Installation, PATIENCE, Terminal, Version, eventually};
use etcd_syncer_model::pipeline::reserved;
use serde_json::Value;

use super::drill;
use crate::e2e::moves::old_primary::clear_alarms;

/// Several rounds of the guard, in which it must not freeze a cluster.
const SEVERAL_ROUNDS: Duration = Duration::from_secs(4);

async fn put(cluster: &Cluster) -> Result<()> {
    cluster.client().await?.put("probe", "", None).await?;
    Ok(())
}

/// Sets up a new flat stream from B to A.
async fn seed_a(pair: &mut Installation) -> Result<()> {
    pair.run(Reverse, "seed a.db").await?;
    let seed = pair.directory().join("a.db");
    pair.a.add_arg("--max-request-bytes=10485760");
    pair.a.restore(&seed).await?;
    pair.run(Reverse, "attach --yes").await.map(drop)
}

/// Gives B's claim the time of A's, which would otherwise win.
async fn choose_in_the_same_second(pair: &Installation) -> Result<()> {
    let key = reserved::open_key("default").to_vec();
    let found = pair.a.client().await?.get(key.clone(), None).await?;
    let time = found.kvs().first().context("A was never chosen")?.value();
    pair.b.client().await?.put(key, time, None).await?;
    Ok(())
}

/// Waits until the service has this verdict, for which `status` must fail.
async fn wait_verdict(pair: &Installation, state: &str) -> Result<Value> {
    eventually(state, PATIENCE, async || {
        let output = pair.try_run(Forward, "status --json").await?;
        let verdict = output.json()?["verdict"].take();
        ensure!(verdict["state"] == state && !output.is_success(), "{output:?}");
        Ok(verdict)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contradicted_command_is_refused_and_a_contradicted_service_alerts() -> Result<()> {
    let mut pair = Box::pin(Installation::production(Version::V3_6)).await?;
    pair.edit_files(|text| text + "on-open: echo $ON_OPEN_STANDBY_ENDPOINTS >>routes\n")?;
    pair.run(Forward, "switch --yes").await?;
    pair.try_run(Forward, &drill(&pair.b)?).await?.assert_error(1, "no-standby")?;

    // Nothing replicates B yet.
    seed_a(&mut pair).await?;
    ensure!(wait_verdict(&pair, "promoted").await?["severity"] == "busy");
    pair.start_instance(Reverse)?;
    pair.wait_replicating(Reverse).await?;

    pair.b.kill(0)?;
    pair.run(Reverse, "promote --yes").await?;

    // After a reboot only the service runs, and nothing guards B.
    pair.stop_instance(Reverse).await?;
    pair.stop_instance(Forward).await?;
    pair.b.restart(0).await?;
    pair.start_instance(Forward)?;
    wait_verdict(&pair, "split_brain").await?;
    pair.try_run(Forward, "promote --fence-primary --yes").await?.assert_error(1, "no-standby")?;

    let routes = std::fs::read_to_string(pair.directory().join("routes"))?;
    let expected = [pair.b.endpoints(), pair.a.endpoints()];
    ensure!(routes.lines().eq(expected), "{routes}");
    put(&pair.a).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_guard_spares_the_rebuilt_primary() -> Result<()> {
    let mut pair = Box::pin(Installation::production(Version::V3_6)).await?;
    pair.a.kill(0)?;
    pair.run(Forward, "promote --yes").await?;
    seed_a(&mut pair).await?;
    pair.start_instance(Reverse)?;
    pair.wait_replicating(Reverse).await?;
    pair.run(Reverse, "switch --yes").await?;
    pair.stop_instance(Reverse).await?;
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    wait_verdict(&pair, "promoted").await?;

    // Both clusters now accept writes, and each says that it has replaced the other.
    let alarms = [AlarmType::Nospace, AlarmType::Corrupt];
    clear_alarms(&pair.b.client().await?, &alarms).await?;
    wait_verdict(&pair, "split_brain").await?;
    tokio::time::sleep(SEVERAL_ROUNDS).await;
    put(&pair.a).await?;

    choose_in_the_same_second(&pair).await?;
    let refused = pair.try_run(Reverse, "promote --yes").await?;
    refused.assert_error(1, "roles-undecided")?;
    let terminal = Terminal::new(pair.a.binaries()?)?;
    // The file's paths are relative.
    let password = "standby-password";
    std::fs::copy(pair.directory().join(password), terminal.directory().join(password))?;
    terminal.paste(&refused.stderr, &["--as-is"]).await?;
    pair.start_instance(Reverse)?;
    eventually("B is frozen", PATIENCE, async || {
        ensure!(put(&pair.b).await.is_err(), "B accepts writes");
        Ok(())
    })
    .await?;
    put(&pair.a).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adopted_sites_fence_the_primary_of_an_earlier_failover() -> Result<()> {
    let mut pair = Box::pin(Installation::production(Version::V3_6)).await?;
    pair.a.kill(0)?;
    pair.run(Forward, "promote --fence-primary=false --yes").await?;
    pair.stop_instance(Forward).await?;

    pair.adopt_sites()?;
    pair.a.restart(0).await?;
    pair.start_instance(Forward)?;
    let freezing = eventually("A is frozen", PATIENCE, async || {
        ensure!(put(&pair.a).await.is_err(), "A accepts writes");
        Ok(())
    });
    freezing.await.with_context(|| pair.log(Forward))?;
    put(&pair.b).await
}
