//! Tests snapshot transfers that are slow, fail, or exceed the size limit.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{SOON, clusters, endpoints, fill, wait_logged};
use crate::harness::zookeeper::Relay;
use crate::harness::{
    Cluster, Link, Source, Syncer, Version, assert_aligned, eventually, put_last, seed,
    wait_in_sync,
};

/// Defragments the primary during a snapshot transfer that would take 40 s. etcd's defragmentation
/// waits for open snapshots, so the instance must abort the transfer.
async fn defragments_during_transfer(source: Source) -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6);
    let primary = cluster()
        .snapshot_count(10)
        .catch_up_entries(1)
        .log_level("info");
    let (primary, standby) = tokio::try_join!(primary.start(), cluster().start())?;
    fill(&primary, 80).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(source);
    let (link, builder, started) = if source == Source::Raft {
        let link = Link::slow(&builder.listen_url(), 1_000_000).await?;
        primary.add_learner(&link.url).await?;
        let builder = builder
            .advertise(link.url.clone())
            .args([endpoints(&primary)]);
        (link, builder, "sending database snapshot")
    } else {
        let link = Link::slow(&primary.client_endpoints()[0], 1_000_000).await?;
        let args = ["--watch-catch-up-max=1", "--primary-endpoints", &link.url];
        let builder = builder.args(args);
        (link, builder, "sending database snapshot to client")
    };
    let syncer = builder.spawn()?;
    eventually("the transfer begins", SOON, async || {
        ensure!(primary.member_logs(0)?.contains(started));
        Ok(())
    })
    .await?;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    primary
        .etcdctl(&["defrag", "--command-timeout=20s"])
        .await?;
    wait_logged(&syncer, "may have been blocking a defragmentation").await?;
    drop(link);
    Ok(())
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
async fn a_snapshot_is_limited_in_size_and_repeated_after_a_failure() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6).await?;
    put_last(&primary.client().await?).await?;
    seed(&primary, &mut standby, &["--source=watch"]).await?;
    for _ in 0..2 {
        fill(&primary, 4).await?;
    }
    let link = Link::slow(&primary.client_endpoints()[0], 2_000_000).await?;
    let relay = Relay::to(link.url.trim_start_matches("http://")).await?;
    let mut syncer = Syncer::builder(&primary, &standby)?
        .source(Source::Watch)
        .env("ETCD_SYNCER_WATCH_CATCH_UP_MAX", "1")
        .env(
            "ETCD_SYNCER_PRIMARY_ENDPOINTS",
            format!("http://{}", relay.address),
        )
        .args(["--snapshot-bytes-max=1000000"])
        .spawn()?;
    wait_logged(&syncer, "raise --snapshot-bytes-max").await?;
    syncer.kill()?;
    assert_eq!(
        standby.client().await?.get("large/0", None).await?.count(),
        0
    );

    syncer.respawn_with::<&str>([])?;
    eventually("the download is under way", SOON, async || {
        ensure!(syncer.data_dir().join("primary.db").metadata()?.len() > 1_000_000);
        Ok(())
    })
    .await?;
    relay.cut();
    wait_logged(&syncer, "cannot get a snapshot of the primary").await?;
    wait_in_sync(&mut syncer, &primary).await?;
    ensure!(
        !syncer.log()?.contains("with range reads"),
        "{}",
        syncer.log()?
    );
    assert_aligned(&primary, &standby).await
}
