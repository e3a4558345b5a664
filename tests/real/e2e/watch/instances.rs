//! The lock, and the end of an instance's turn.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::LeaseGrantOptions;
use etcd_syncer::replica::lock::lease_of;

use super::{SOON, clusters, watching};
use crate::harness::{
    Cluster, STREAM, Source, Syncer, Version, eventually, wait_in_sync, wait_phase,
};

async fn wait_logged(syncer: &Syncer, text: &str) -> Result<()> {
    eventually(text, SOON, async || {
        let log = syncer.log()?;
        ensure!(log.contains(text), "{log}");
        Ok(())
    })
    .await
}

/// The test is the other instance, which has the lock and has not written yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lock_of_another_instance_is_not_renewed() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6).await?;
    let mut syncer = watching(&primary, &standby, &["--lock-ttl=3s"]).await?;
    let (client, lock) = (standby.client().await?, lease_of(STREAM).0);
    syncer.pause()?;
    eventually("the lock expires", SOON, async || {
        let id = Some(LeaseGrantOptions::new().with_id(lock));
        Ok(client.clone().lease_grant(600, id).await?)
    })
    .await?;
    syncer.resume()?;
    wait_logged(&syncer, "the lock has expired").await?;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    let left = client.clone().lease_time_to_live(lock, None).await?.ttl();
    ensure!(left <= 597, "{left} s are left");
    ensure!(!syncer.log()?.contains("ours again"), "{}", syncer.log()?);
    client.clone().lease_revoke(lock).await?;
    wait_logged(&syncer, "the lock is ours again").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_dump_does_not_hide_a_halt() -> Result<()> {
    for source in [Source::Watch, Source::Raft] {
        let cluster = || Cluster::builder(Version::V3_6).no_fsync();
        let standby = cluster().extra_args(["--max-request-bytes=65536"]).start();
        let (primary, standby) = tokio::try_join!(cluster().start(), standby)?;
        let builder = Syncer::builder(&primary, &standby)?
            .source(source)
            .args(["--dump-state=/dev/null/state"]);
        if source == Source::Raft {
            primary.add_learner(&builder.peer_url()).await?;
        }
        let mut syncer = builder.spawn()?;
        wait_in_sync(&mut syncer, &primary).await?;
        let large = vec![0; 100_000];
        primary.client().await?.put("large", large, None).await?;
        wait_phase(&mut syncer, "halted").await?;
        let reason = syncer.status().await?["halted"]["reason"].to_string();
        ensure!(reason.contains("--max-request-bytes"), "{reason}");
        wait_logged(&syncer, "cannot dump the state").await?;
    }
    Ok(())
}
