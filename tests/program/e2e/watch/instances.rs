//! Tests the lock between instances of the watch source, and how an active instance halts or hands
//! over.

use anyhow::{Context as _, Result, ensure};
use etcd_client::{GetOptions, LeaseGrantOptions};
use etcd_syncer_harness::{
    Cluster, Link, PATIENCE, Pair, STREAM, Source, Syncer, Version, clusters, eventually, put_last,
    read_keys, wait_phase,
};
use etcd_syncer_replica::standby::lock_lease_id;

use super::{fill, head_and_replicated, watching_pair};

/// The test acts as a second instance that has acquired the lock and has not written yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lock_of_another_instance_is_not_renewed() -> Result<()> {
    let Pair { mut syncer, standby, primary: _primary } =
        watching_pair(Version::V3_6, &["--lock-ttl=3s"]).await?;
    let client = standby.client().await?;
    let lock = lock_lease_id(STREAM).0;
    syncer.pause()?;
    eventually("the lock expires", PATIENCE, async || {
        let id = Some(LeaseGrantOptions::new().with_id(lock));
        Ok(client.clone().lease_grant(600, id).await?)
    })
    .await?;
    let reacquired = syncer.events("lock-reacquired")?;
    syncer.resume()?;
    syncer.wait_logged("lock-expired").await?;
    // The instance would renew its own lock every second, and the TTL would never drop this far.
    let time_left = async || anyhow::Ok(client.clone().lease_time_to_live(lock, None).await?.ttl());
    let limit = time_left().await? - 3;
    eventually("the lock ages", PATIENCE, async || {
        let left = time_left().await?;
        ensure!(left <= limit, "{left} s are left");
        Ok(())
    })
    .await?;
    assert_eq!(syncer.events("lock-reacquired")?, reacquired);
    client.clone().lease_revoke(lock).await?;
    eventually("the lock is reacquired", PATIENCE, async || {
        ensure!(syncer.events("lock-reacquired")?.len() > reacquired.len());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_dump_does_not_hide_a_halt() -> Result<()> {
    for source in [Source::Watch, Source::Raft] {
        let standby = Cluster::builder(Version::V3_6).extra_args(["--max-request-bytes=65536"]);
        let builder = Pair::builder(Version::V3_6, standby).source(source);
        let mut pair = builder.args(["--dump-state=/dev/null/state"]).start().await?;
        pair.wait_in_sync().await?;
        let large = vec![0; 100_000];
        pair.primary.client().await?.put("large", large, None).await?;
        wait_phase(&mut pair.syncer, "halted").await?;
        let reason = pair.syncer.status().await?["halted"]["reason"].to_string();
        ensure!(reason.contains("--max-request-bytes"), "{reason}");
        pair.syncer.wait_logged("dump-state-failed").await?;
    }
    Ok(())
}

/// An idle instance hands over 12 s after it loses the primary. The installation takes over 15 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_copy_of_a_lost_primary_is_installed_before_a_handover() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    fill(&primary, 60, 50_000).await?;
    let link = Link::slow(&standby.endpoints(), 200_000).await?;
    let builder = || {
        let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch);
        // Small batches do not delay the lock's renewals on the slow link.
        anyhow::Ok(builder.args(["--watch-catch-up-max=1", "--batch-bytes-max=100000"]))
    };
    let mut first = builder()?.standby_endpoints(vec![link.url.clone()]).spawn()?;
    first.wait_logged("lock-acquired").await?;
    let _second = builder()?.spawn()?;
    first.wait_logged("writing-differences").await?;
    put_last(&primary.client().await?).await?;
    let (revision, _) = read_keys(&primary.client().await?).await?;
    let has_last_put =
        |status: &serde_json::Value| head_and_replicated(status).first() == Some(&revision);
    first.wait_status("the watch has the last put", PATIENCE, has_last_put).await?;
    primary.kill(0)?;
    let client = standby.client().await?;
    let copied = eventually("the standby has every key", PATIENCE, async || {
        let all = Some(GetOptions::new().with_prefix().with_count_only());
        ensure!(client.clone().get("la", all).await?.count() == 61);
        Ok(())
    });
    copied.await.with_context(|| first.log().unwrap_or_default())
}
