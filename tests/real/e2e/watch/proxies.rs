//! A primary behind `etcd grpc-proxy`.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{SOON, clusters, comparisons};
use crate::harness::{
    Cluster, GrpcProxy, Source, Syncer, Version, eventually, put_last, wait_in_sync, wait_phase,
};

fn through(proxy: &GrpcProxy, both: (&Cluster, &Cluster), args: &[&str]) -> Result<Syncer> {
    Syncer::builder(both.0, both.1)?
        .source(Source::Watch)
        .args([format!("--primary-endpoints={}", proxy.url)])
        .args(args)
        .spawn()
}

/// Under load, followers are always a few entries behind. Entries without a revision raise the
/// lead of the index that the next member is held to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_is_noticed_behind_a_balancer_and_a_lagging_member_is_not_one() -> Result<()> {
    let start = |members| {
        Cluster::builder(Version::V3_6)
            .members(members)
            .no_fsync()
            .start()
    };
    let (mut primary, standby) = tokio::try_join!(start(3), start(1))?;
    let backup = tempfile::NamedTempFile::new()?;
    primary.save(0, backup.path()).await?;
    let proxy = GrpcProxy::start(&primary, &[]).await?;
    let mut syncer = through(&proxy, (&primary, &standby), &["--watch-poll-every=100ms"])?;
    wait_in_sync(&mut syncer, &primary).await?;
    let leader = primary.leader().await?;
    let (mut client, late) = (primary.client_of(leader).await?, (leader + 1) % 3);
    for _ in 0..8 {
        primary.pause(late)?;
        for _ in 0..30 {
            client.lease_grant(600, None).await?;
            put_last(&client).await?;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
        primary.resume(late)?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(comparisons(&mut syncer, &primary).await?, 0);

    syncer.kill()?;
    let bump = ["--bump-revision=1000000", "--mark-compacted"];
    primary.restore_with(backup.path(), &bump).await?;
    let proxy = GrpcProxy::start(&primary, &[]).await?;
    syncer.respawn_with([format!("--primary-endpoints={}", proxy.url)])?;
    wait_phase(&mut syncer, "halted").await?;
    ensure!(
        syncer.log()?.contains("log is too short"),
        "{}",
        syncer.log()?
    );
    Ok(())
}
