//! Tests that concurrent `switch`, `promote` and `--abort` commands never leave both clusters
//! writable (split brain).

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, LeaseGrantOptions};
use etcd_syncer::ledger::checkpoint::StreamRecord;
use etcd_syncer::pipeline::reserved;
use etcd_syncer::standby::thaw_lease_id;

use crate::harness::{
    Cluster, STREAM, Syncer, Version, attach, command, eventually, run_until_step, wait_phase,
    wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(30);

struct World {
    primary: Cluster,
    standby: Cluster,
    syncer: Syncer,
    urls: String,
}

impl World {
    async fn start() -> Result<Self> {
        let cluster = || Cluster::builder(Version::V3_6).start();
        let (primary, standby) = tokio::try_join!(cluster(), cluster())?;
        let syncer = attach(&primary, &standby, &[]).await?;
        primary.client().await?.put("before", "", None).await?;
        wait_same_keys_and_values(&primary, &standby, SOON).await?;
        Ok(Self {
            urls: format!("--primary-endpoints={}", primary.endpoints()),
            primary,
            standby,
            syncer,
        })
    }

    /// Returns whether the primary accepts writes, and whether the standby is open for clients.
    async fn takes_writes(&self) -> Result<[bool; 2]> {
        let mut standby = self.standby.client().await?;
        let stored = standby.get(reserved::checkpoint_key(STREAM), None).await?;
        let record = stored
            .kvs()
            .first()
            .map(|kv| StreamRecord::decode(kv.value()));
        let is_open = record
            .transpose()?
            .and_then(StreamRecord::promotion)
            .is_some_and(|record| record.is_open());
        let written = self.primary.client().await?.put("late", "", None).await;
        Ok([written.is_ok(), is_open])
    }

    /// Aborts the promotion, and asserts that replication resumes.
    async fn goes_on(&mut self) -> Result<()> {
        let abort = command("promote", &self.standby, &["--abort", &self.urls]).await?;
        ensure!(abort.status.success(), "{abort:?}");
        self.syncer.respawn()?;
        wait_phase(&mut self.syncer, "streaming").await?;
        self.primary.client().await?.put("after", "", None).await?;
        wait_same_keys_and_values(&self.primary, &self.standby, SOON).await
    }
}

/// Clears all alarms, which unfreezes the cluster.
async fn thaw(client: &Client) -> Result<()> {
    let mut maintenance = client.maintenance_client();
    let raised = maintenance
        .alarm(AlarmAction::Get, AlarmType::None, None)
        .await?;
    for alarm in raised.alarms() {
        let mut options = AlarmOptions::new();
        options.with_member(alarm.member_id());
        let clearing = maintenance.alarm(AlarmAction::Deactivate, alarm.alarm(), Some(options));
        clearing.await?;
    }
    Ok(())
}

/// During one operator's switchover, a second operator sees the frozen primary and promotes the
/// standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_overtaken_by_a_promotion_leaves_the_primary_frozen() -> Result<()> {
    let world = World::start().await?;
    let args = ["--yes", &world.urls];
    let switching = run_until_step("switch", &world.standby, &args, "froze the primary").await?;
    let promoted = command("promote", &world.standby, &args).await?;
    ensure!(promoted.status.success(), "{promoted:?}");
    let (is_done, printed) = switching.finish().await?;
    ensure!(!is_done && printed.contains("another command"), "{printed}");
    ensure!(world.takes_writes().await? == [false, true], "{printed}");
    Ok(())
}

/// The primary is unfrozen after the promotion has found it frozen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_fails_when_the_primary_accepts_writes_again() -> Result<()> {
    let mut world = World::start().await?;
    let args = ["--yes", &world.urls];
    let switching = run_until_step("switch", &world.standby, &args, "froze the primary").await?;
    drop(switching);
    let promoting = run_until_step("promote", &world.standby, &args, "has stopped").await?;
    let abort = command("switch", &world.standby, &["--abort", &world.urls]).await?;
    ensure!(abort.status.success(), "{abort:?}");
    let (is_done, printed) = promoting.finish().await?;
    ensure!(
        !is_done && printed.contains("the primary accepts writes again"),
        "{printed}"
    );
    ensure!(world.takes_writes().await? == [true, false], "{printed}");
    world.goes_on().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abort_unfreezes_the_primary_even_if_the_standby_is_full() -> Result<()> {
    let world = World::start().await?;
    let args = ["--yes", &world.urls];
    drop(run_until_step("switch", &world.standby, &args, "froze the primary").await?);
    let mut full = AlarmOptions::new();
    full.with_member(world.standby.member_id(0)?);
    let mut standby = world.standby.client().await?.maintenance_client();
    let filling = standby.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(full));
    filling.await?;
    let abort = command("switch", &world.standby, &["--abort", &world.urls]).await?;
    ensure!(abort.status.success(), "{abort:?}");
    ensure!(world.takes_writes().await? == [true, false], "{abort:?}");
    Ok(())
}

/// The test acts as a `switch --abort` that inspected the standby before it was fenced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_waits_for_a_concurrent_abort_and_then_fails() -> Result<()> {
    let mut world = World::start().await?;
    let args = ["--yes", &world.urls];
    let mut standby = world.standby.client().await?;
    let thawing = LeaseGrantOptions::new().with_id(thaw_lease_id(STREAM).0);
    standby.lease_grant(60, Some(thawing)).await?;
    let thawing = async {
        eventually("the standby is fenced", SOON, async || {
            let fence = standby
                .clone()
                .get(reserved::checkpoint_key(STREAM), None)
                .await?;
            ensure!(
                StreamRecord::decode(fence.kvs()[0].value())?
                    .promotion()
                    .is_some(),
                "the stream goes on"
            );
            Ok(())
        })
        .await?;
        let client = world.primary.client().await?;
        thaw(&client).await?;
        client.kv_client().put("acknowledged", "", None).await?;
        standby
            .clone()
            .lease_revoke(thaw_lease_id(STREAM).0)
            .await?;
        anyhow::Ok(())
    };
    let (switched, thawed) = tokio::join!(command("switch", &world.standby, &args), thawing);
    thawed?;
    let switched = switched?;
    ensure!(!switched.status.success(), "{switched:?}");
    ensure!(world.takes_writes().await? == [true, false], "{switched:?}");
    world.goes_on().await
}
