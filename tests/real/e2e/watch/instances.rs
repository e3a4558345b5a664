//! Tests the lock between instances of the watch source, and how an active instance halts or hands
//! over.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etcd_client::{GetOptions, LeaseGrantOptions};
use etcd_syncer::standby::lock_lease_id;

use super::{SOON, clusters, fill, wait_logged, watching};
use crate::harness::{
    Cluster, Link, STREAM, Source, Syncer, Version, eventually, put_last, read_keys, wait_in_sync,
    wait_phase,
};

/// The test acts as a second instance that has acquired the lock and has not written yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lock_of_another_instance_is_not_renewed() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6).await?;
    let mut syncer = watching(&primary, &standby, &["--lock-ttl=3s"]).await?;
    let (client, lock) = (standby.client().await?, lock_lease_id(STREAM).0);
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
    ensure!(!syncer.log()?.contains("reacquired"), "{}", syncer.log()?);
    client.clone().lease_revoke(lock).await?;
    wait_logged(&syncer, "reacquired the lock").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_dump_does_not_hide_a_halt() -> Result<()> {
    for source in [Source::Watch, Source::Raft] {
        let cluster = || Cluster::builder(Version::V3_6);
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
        wait_logged(&syncer, "cannot write --dump-state").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_copy_of_a_lost_primary_is_installed_before_a_handover() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6).await?;
    fill(&primary, 20).await?;
    let link = Link::slow(&standby.client_endpoints()[0], 1_000_000).await?;
    let builder = || {
        let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch);
        anyhow::Ok(builder.args(["--lock-ttl=3s", "--watch-catch-up-max=1"]))
    };
    let first = builder()?
        .standby_endpoints(vec![link.url.clone()])
        .spawn()?;
    wait_logged(&first, "acquired the lock").await?;
    let _second = builder()?.spawn()?;
    wait_logged(&first, "read the snapshot").await?;
    put_last(&primary.client().await?).await?;
    let (revision, _) = read_keys(&primary.client().await?).await?;
    eventually("the watch has the last put", SOON, async || {
        ensure!(
            first
                .status()
                .await?
                .to_string()
                .contains(&format!("is at revision {revision},"))
        );
        Ok(())
    })
    .await?;
    primary.kill(0)?;
    let client = standby.client().await?;
    let copied = eventually("the standby has every key", SOON, async || {
        let all = Some(GetOptions::new().with_prefix().with_count_only());
        ensure!(client.clone().get("la", all).await?.count() == 21);
        Ok(())
    });
    copied
        .await
        .with_context(|| first.log().unwrap_or_default())
}
