//! Snapshots that are slow, fail, or are too large.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{SOON, clusters, endpoints, fill, wait_logged};
use crate::harness::{Cluster, SlowLink, Source, Syncer, Version, eventually};

/// The transfer would take 40 s.
async fn defragments_during_transfer(source: Source) -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).no_fsync();
    let primary = cluster()
        .snapshot_count(10)
        .catch_up_entries(1)
        .log_level("info");
    let (primary, standby) = tokio::try_join!(primary.start(), cluster().start())?;
    fill(&primary, 80).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(source);
    let (link, builder, begun) = if source == Source::Raft {
        let link = SlowLink::to(&builder.listen_url(), 1_000_000).await?;
        primary.add_learner(&link.url).await?;
        let builder = builder
            .advertise(link.url.clone())
            .args([endpoints(&primary)]);
        (link, builder, "sending database snapshot")
    } else {
        let link = SlowLink::to(&primary.client_endpoints()[0], 1_000_000).await?;
        let args = ["--watch-catch-up-max=1", "--primary-endpoints", &link.url];
        let builder = builder.args(args);
        (link, builder, "sending database snapshot to client")
    };
    let syncer = builder.spawn()?;
    eventually("the transfer begins", SOON, async || {
        ensure!(primary.member_logs(0)?.contains(begun));
        Ok(())
    })
    .await?;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    primary
        .etcdctl(&["defrag", "--command-timeout=20s"])
        .await?;
    wait_logged(&syncer, "may have blocked a defragmentation").await?;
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
