//! Tests set-ups with three clusters: a standby of a standby, two standbys of one primary, and two
//! primaries of one standby.

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::zookeeper::etcd;
use etcd_syncer_harness::{
    Cluster, PATIENCE, Source, Syncer, Version, command, command_without_stream, report,
    wait_in_sync,
};
use serde_json::Value;

async fn three_clusters() -> Result<[Cluster; 3]> {
    let start = || etcd(Version::V3_6);
    Ok(tokio::try_join!(start(), start(), start())?.into())
}

async fn watch(
    primary: &Cluster,
    standby: &Cluster,
    stream: &str,
    args: &[&str],
) -> Result<Syncer> {
    let builder = Syncer::builder(primary, standby)?.source(Source::Watch);
    let mut syncer = builder.stream(stream).args(args.iter().copied()).spawn()?;
    wait_in_sync(&mut syncer, primary).await?;
    Ok(syncer)
}

fn endpoints(primary: &Cluster) -> String {
    format!("--primary-endpoints={}", primary.endpoints())
}

#[tokio::test]
async fn the_second_hop_of_a_chain_says_so_and_refuses_a_switchover() -> Result<()> {
    let [paris, berlin, rome] = three_clusters().await?;
    paris.client().await?.put("key", "value", None).await?;
    let mut first = watch(&paris, &berlin, "test", &[]).await?;
    let mut second = watch(&berlin, &rome, "test", &[]).await?;
    let is_chain = |status: &Value| status["source"]["rows"].to_string().contains("chain");
    second.wait_status("a chain", PATIENCE, is_chain).await?;
    let switch = [&*endpoints(&berlin), "--yes"];
    command("switch", &rome, &switch).await?.assert_error(1, "primary-is-standby")?;
    ensure!(berlin.status(0).await?.errors().is_empty());

    first.kill()?;
    let is_stopped = |status: &Value| status["not_in_sync_id"] == "upstream-stopped";
    second.wait_status("stopped", PATIENCE, is_stopped).await?;
    first.respawn()?;
    wait_in_sync(&mut second, &berlin).await?;

    // The refusal's advice: move along the chain.
    report("switch", &berlin, &[&endpoints(&paris), "--yes"]).await?;
    report("switch", &rome, &switch).await?;
    rome.client().await?.put("key", "new", None).await?;
    for frozen in [paris, berlin] {
        ensure!(frozen.client().await?.put("key", "", None).await.is_err());
    }
    Ok(())
}

#[tokio::test]
async fn a_chained_standby_without_leases_is_promoted_only_by_force() -> Result<()> {
    let [mut paris, mut berlin, rome] = three_clusters().await?;
    paris.client().await?.put("key", "value", None).await?;
    let _first = watch(&paris, &berlin, "test", &[]).await?;
    let _second = watch(&berlin, &rome, "test", &[]).await?;
    paris.kill(0)?;
    berlin.kill(0)?;
    command("promote", &rome, &["--yes"]).await?.assert_error(1, "chained-standby")?;
    command("promote", &rome, &["--yes", "--force"]).await?.assert_success()
}

#[tokio::test]
async fn two_shared_streams_may_not_mirror_one_prefix_in_both_directions() -> Result<()> {
    let (paris, berlin) = tokio::try_join!(etcd(Version::V3_6), etcd(Version::V3_6))?;
    let _there = watch(&paris, &berlin, "there", &["--shared", "--include-prefix=/a/"]).await?;
    let _apart = watch(&berlin, &paris, "apart", &["--shared", "--include-prefix=/b/"]).await?;
    let options = ["--shared", "--include-prefix=/a/"];
    let directory = tempfile::tempdir()?;
    let data_dir = format!("--data-dir={}", directory.path().display());
    let attach = ["--source=watch", "--dry-run", &data_dir, &endpoints(&berlin)];
    let refused = command("attach", &paris, &[&attach[..], &options].concat()).await?;
    refused.assert_failure()?;
    assert_contains_all(&refused.printed(), &["opposite direction"])?;
    let back = Syncer::builder(&berlin, &paris)?.source(Source::Watch).args(options);
    back.spawn()?.wait_failure(1, "replication-cycle").await
}

#[tokio::test]
async fn a_second_standby_gets_no_advice_to_finish_the_move_of_another() -> Result<()> {
    let [paris, berlin, rome] = three_clusters().await?;
    paris.client().await?.put("key", "value", None).await?;
    let _first = watch(&paris, &berlin, "test", &[]).await?;
    let mut second = watch(&paris, &rome, "test", &[]).await?;
    let switched = command("switch", &berlin, &[&endpoints(&paris), "--yes"]).await?;
    switched.assert_error(1, "clients-not-moved")?;
    let is_frozen = |status: &Value| status["not_in_sync_id"] == "primary-frozen";
    let status = second.wait_status("frozen", PATIENCE, is_frozen).await?;
    assert_contains_all(&status["not_in_sync"].to_string(), &["another standby"])?;
    ensure!(!status["commands"].to_string().contains("switch"), "{status}");
    Ok(())
}

#[tokio::test]
async fn a_failover_of_all_streams_names_those_of_the_lost_primary() -> Result<()> {
    let [mut lost, healthy, standby] = three_clusters().await?;
    lost.client().await?.put("/lost/key", "", None).await?;
    healthy.client().await?.put("/healthy/key", "", None).await?;
    let _first = watch(&lost, &standby, "lost", &["--include-prefix=/lost/"]).await?;
    let mut second = watch(&healthy, &standby, "healthy", &["--include-prefix=/healthy/"]).await?;
    lost.kill(0)?;
    let refused = command_without_stream(&standby, &["promote", "--all-streams", "--yes"]).await?;
    refused.assert_error(1, "primary-accepts-writes")?;
    let advice = refused.stderr;
    assert_contains_all(&advice, &["--stream instead of --all-streams: lost"])?;
    ensure!(!advice.contains("stop the primary"), "{advice}");
    let promoted = command_without_stream(&standby, &["promote", "--stream=lost", "--yes"]).await?;
    promoted.assert_success()?;
    healthy.client().await?.put("/healthy/later", "", None).await?;
    wait_in_sync(&mut second, &healthy).await.map(drop)
}
