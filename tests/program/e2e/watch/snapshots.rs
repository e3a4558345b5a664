//! Tests snapshot transfers that are slow, fail, or exceed the size limit.

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    Cluster, Link, PATIENCE, Source, Syncer, TcpProxy, Version, assert_aligned, clusters,
    eventually, put_last, seed, wait_in_sync,
};
use etcd_syncer_net::client::Stalled;

use super::{endpoints, fill};

/// Waits until the watch source has downloaded part of a snapshot.
async fn wait_downloading(syncer: &Syncer) -> Result<()> {
    eventually("the download is under way", PATIENCE, async || {
        ensure!(syncer.data_dir().join("primary.db").metadata()?.len() > 0);
        Ok(())
    })
    .await
}

/// Defragments the primary during a snapshot transfer that would outlast etcdctl's timeout. etcd's
/// defragmentation waits for open snapshots, so the instance must abort the transfer.
async fn defragments_during_transfer(source: Source) -> Result<()> {
    const BYTES_PER_SECOND: u32 = 200_000;
    let primary = Cluster::builder(Version::V3_6).snapshot_count(10);
    let (primary, standby) = clusters(primary.catch_up_entries(1), Version::V3_6).await?;
    // Far more than the socket buffers take.
    fill(&primary, 60, 500_000).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(source);
    let (_link, syncer) = if source == Source::Raft {
        let link = Link::slow(&builder.listen_url(), BYTES_PER_SECOND).await?;
        primary.add_learner(&link.url).await?;
        let builder = builder.advertise(link.url.clone());
        let mut syncer = builder.args([endpoints(&primary)]).spawn()?;
        // The instance must first have probed the leader, which it does twice a second.
        let is_under_way = |status: &serde_json::Value| {
            status["snapshot"]["received_bytes"].as_u64() > Some(4 * u64::from(BYTES_PER_SECOND))
        };
        syncer.wait_status("the transfer is under way", PATIENCE, is_under_way).await?;
        (link, syncer)
    } else {
        let link = Link::slow(&primary.endpoints(), BYTES_PER_SECOND).await?;
        let args = ["--watch-catch-up-max=1", "--primary-endpoints", &link.url];
        let syncer = builder.args(args).spawn()?;
        wait_downloading(&syncer).await?;
        (link, syncer)
    };
    let timeout = format!("--command-timeout={PATIENCE:?}");
    primary.etcdctl(&["defrag", &timeout]).await?;
    eventually("the instance logs the cause", PATIENCE, async || {
        let log = syncer.log()?;
        ensure!(log.contains(&Stalled.to_string()), "{log}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_download_does_not_block_a_defragmentation() -> Result<()> {
    Box::pin(defragments_during_transfer(Source::Watch)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_transfer_to_the_learner_does_not_block_a_defragmentation() -> Result<()> {
    Box::pin(defragments_during_transfer(Source::Raft)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_snapshot_for_a_change_to_the_raft_source_is_limited_in_size() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    put_last(&primary.client().await?).await?;
    seed(&primary, &mut standby, &["--source=watch"]).await?;
    let builder = Syncer::builder(&primary, &standby)?
        .source(Source::Raft)
        .args([endpoints(&primary)])
        .args(["--snapshot-bytes-max=1000"]);
    primary.add_learner(&builder.peer_url()).await?;
    let syncer = builder.spawn()?;
    eventually("the snapshot is refused", PATIENCE, async || {
        let log = syncer.log()?;
        ensure!(log.contains("cannot save a snapshot") && log.contains("1000 bytes"), "{log}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_limited_in_size_and_repeated_after_a_failure() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_7).await?;
    put_last(&primary.client().await?).await?;
    seed(&primary, &mut standby, &["--source=watch"]).await?;
    for _ in 0..2 {
        fill(&primary, 4, 500_000).await?;
    }
    let direct = primary.client_address(0)?;
    let relay = TcpProxy::to(&direct).await?;
    let mut syncer = Syncer::builder(&primary, &standby)?
        .source(Source::Watch)
        .env("ETCD_SYNCER_WATCH_CATCH_UP_MAX", "1")
        .env("ETCD_SYNCER_PRIMARY_ENDPOINTS", &relay.url)
        .args(["--snapshot-bytes-max=1000000"])
        .spawn()?;
    eventually("the snapshot is refused", PATIENCE, async || {
        let failures = syncer.events("copy-failed")?.concat();
        ensure!(failures.contains("--snapshot-bytes-max"), "{failures}");
        Ok(())
    })
    .await?;
    syncer.kill()?;
    let copied = standby.client().await?.get("large/0", None).await?;
    assert_eq!(copied.count(), 0);

    // The kill may have left a partial download, which must not be mistaken for the next one.
    let partial = syncer.data_dir().join("primary.db");
    if partial.exists() {
        std::fs::remove_file(partial)?;
    }
    // At this rate, the download takes over a minute.
    let slow = Link::slow(&primary.endpoints(), 50_000).await?;
    relay.redirect_to(&slow.url);
    syncer.respawn_with::<&str>([])?;
    wait_downloading(&syncer).await?;
    let failures = syncer.events("copy-failed")?.len();
    relay.redirect_to(&direct);
    wait_in_sync(&mut syncer, &primary).await?;
    let log = syncer.log()?;
    ensure!(syncer.events("copy-failed")?.len() > failures, "{log}");
    ensure!(!syncer.has_logged("copied-with-range-reads")?, "{log}");
    assert_aligned(&primary, &standby).await
}
