//! Tests a planned switchover (`switch`) from a healthy primary, including its failures and its
//! abort.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Client, LeaseGrantOptions, Permission, PutOptions,
};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, Login, META_PREFIX, PASSWORD, PATIENCE, Pair, STREAM, Version,
    as_strs, command, eventually, read_keys, run_quoted_commands, run_until_step,
    wait_same_keys_and_values,
};
use etcd_syncer_model::pipeline::freeze;

const WRITERS: usize = 8;
/// How far each writer may be ahead of the standby. A switchover refuses a standby that cannot keep
/// up, and a fixed rate would leave that to the machine's speed.
const UNREPLICATED_MAX: usize = 10;

/// Puts numbered keys until `stop` is set. Returns the number of the last acknowledged put.
async fn write(client: Client, mut standby: Client, writer: usize, stop: Arc<AtomicBool>) -> usize {
    let mut kv = client.kv_client();
    let mut acknowledged = 0;
    let mut replicated = 0;
    while !stop.load(Ordering::Relaxed) {
        if acknowledged - replicated == UNREPLICATED_MAX {
            let halfway = replicated + UNREPLICATED_MAX / 2;
            let found = standby.get(format!("{writer}/{halfway}"), None).await;
            if found.is_ok_and(|found| found.count() == 1) {
                replicated = halfway;
            }
        }
        if acknowledged - replicated < UNREPLICATED_MAX {
            let key = format!("{writer}/{}", acknowledged + 1);
            acknowledged += usize::from(kv.put(key, "", None).await.is_ok());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    acknowledged
}

async fn values(client: &Client) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let (_, keys) = read_keys(client).await?;
    let keys = keys.into_iter();
    let of_clients = keys.filter(|(key, _)| !key.starts_with(META_PREFIX));
    Ok(of_clients.map(|(key, stored)| (key, stored.value)).collect())
}

fn three_members(version: Version) -> ClusterBuilder {
    Cluster::builder(version).members(3)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_loses_no_acknowledged_write() -> Result<()> {
    Box::pin(switch_under_writes(Version::V3_5, Version::V3_6)).await
}

pub(crate) async fn switch_under_writes(from: Version, to: Version) -> Result<()> {
    let pair = Pair::start(three_members(from), to).await?;
    let mut client = pair.primary.client().await?;
    let options = LeaseGrantOptions::new().with_id(5);
    client.lease_grant(600, Some(options)).await?;
    let held = PutOptions::new().with_lease(5);
    client.put("held", "", Some(held)).await?;

    let stop = Arc::new(AtomicBool::new(false));
    let standby = pair.standby.client().await?;
    let writers = (0..WRITERS).map(|writer| {
        let writing = write(client.clone(), standby.clone(), writer, Arc::clone(&stop));
        tokio::spawn(writing)
    });
    let writers: Vec<_> = writers.collect();
    eventually("every writer has started", PATIENCE, async || {
        for writer in 0..WRITERS {
            ensure!(client.get(format!("{writer}/20"), None).await?.count() == 1);
        }
        Ok(())
    })
    .await?;
    // Two concurrent switchovers: one must succeed, and the other must do no harm.
    let switch = || pair.switch_ahead_of_clients(&[]);
    let (one, other) = tokio::join!(switch(), switch());
    let done = one.or(other);
    stop.store(true, Ordering::Relaxed);
    let acknowledged = futures_util::future::try_join_all(writers).await?;
    let done = done?;
    println!("{} s without writes, {acknowledged:?}", done["seconds_without_writes"]);

    for (writer, count) in acknowledged.iter().enumerate() {
        ensure!(*count > 0, "writer {writer} wrote nothing");
        let last = standby.kv_client().get(format!("{writer}/{count}"), None).await?;
        ensure!(last.count() == 1, "writer {writer}: {count} is lost");
    }
    ensure!(values(&client).await? == values(&standby).await?, "the clusters differ");
    let held = standby.kv_client().get("held", None).await?;
    ensure!(held.kvs()[0].lease() == 5, "{held:?}");
    standby.kv_client().put("after", "", None).await?;
    let refused = client.put("late", "", None).await;
    ensure!(refused.is_err(), "the old primary accepts writes");

    let late = pair.try_move("switch", &["--abort"]).await?;
    let printed = &late.stderr;
    ensure!(printed.contains("cannot abort"), "{printed}");
    let refused = client.put("late", "", None).await;
    ensure!(refused.is_err(), "the old primary accepts writes again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_switchover_leaves_the_primary_writable() -> Result<()> {
    let mut pair = Pair::start(Version::V3_7, Version::V3_4).await?;
    pair.syncer.pause()?;
    let failed = pair.try_move("switch", &[]).await?;
    pair.syncer.resume()?;
    failed.assert_failure()?;
    let printed = &failed.stderr;
    ensure!(printed.contains("the standby is not catching up"), "{printed}");
    let client = pair.primary.client().await?;
    client.kv_client().put("after", "", None).await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await
}

/// `switch` grants the leases in advance, while clients can still revoke them on the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_revoked_during_a_switchover_stays_revoked() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let mut client = pair.primary.client().await?;
    let revoked = client.lease_grant(600, None).await?.id();
    let kept = client.lease_grant(600, None).await?.id();
    client.put("last", "", None).await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    let switching = run_until_step("switch", &pair.standby, &args, "leases-granted-early").await?;
    client.lease_revoke(revoked).await?;
    switching.finish().await?.assert_success()?;
    let leases = pair.standby.client().await?.leases().await?;
    let is_granted = |id| leases.leases().iter().any(|lease| lease.id() == id);
    ensure!(is_granted(kept) && !is_granted(revoked), "{leases:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupt_after_the_freeze_is_reported() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.primary.client().await?.put("key", "", None).await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    let switching = run_until_step("switch", &pair.standby, &args, "primary-frozen").await?;
    switching.interrupt()?;
    // The command must not finish before it notices the signal.
    pair.standby.kill_all()?;
    let output = switching.finish().await?;
    let printed = &output.stderr;
    ensure!(!output.is_success() && printed.contains("interrupted:"), "{printed}");
    Ok(())
}

/// Freezes the cluster by raising alarms, as a switchover does.
async fn raise(client: &Client, member: MemberId, kinds: &[AlarmType]) -> Result<()> {
    for kind in kinds {
        let mut options = AlarmOptions::new();
        options.with_member(member.0);
        let mut maintenance = client.maintenance_client();
        let raising = maintenance.alarm(AlarmAction::Activate, *kind, Some(options));
        raising.await?;
    }
    let refused = client.kv_client().put("refused", "", None).await;
    refused.err().context("a frozen primary accepts writes")?;
    Ok(())
}

/// Runs `switch`, which must fail with `reason`, and returns its error output.
async fn refused(pair: &Pair, args: &[&str], reason: &str) -> Result<String> {
    let output = command("switch", &pair.standby, args).await?;
    output.assert_failure()?;
    ensure!(output.stderr.contains(reason), "{output:?}");
    Ok(output.stderr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abort_clears_only_the_freeze_of_its_own_standby() -> Result<()> {
    let both = [AlarmType::Nospace, AlarmType::Corrupt];
    let pair = Pair::start(three_members(Version::V3_7), Version::V3_6).await?;
    let client = pair.primary.client().await?;
    let urls = format!("--primary-endpoints={}", pair.primary.endpoints());
    let args = ["--yes", &urls];
    let abort = ["--abort", &urls];

    let other = freeze::member(ClusterId(7), STREAM, 1);
    raise(&client, other, &both).await?;
    refused(&pair, &args, "frozen for another standby").await?;
    let promoted = command("promote", &pair.standby, &args).await?;
    let printed = &promoted.stderr;
    ensure!(printed.contains("frozen for another standby"), "{printed}");
    let printed = refused(&pair, &abort, "frozen for another standby").await?;
    let late = client.kv_client().put("late", "", None).await;
    ensure!(late.is_err(), "the primary was unfrozen");
    run_quoted_commands(&printed).await?;
    client.kv_client().put("disarmed", "", None).await?;

    // Another `switch` has raised only the first of its two alarms: it is in progress or was
    // interrupted.
    raise(&client, other, &both[..1]).await?;
    refused(&pair, &args, "DO NOT CLEAR ITS ALARMS").await?;
    super::old_primary::clear_alarms(&client, &both).await?;
    let standby = ClusterId(pair.standby.cluster_id().await?);
    let own = freeze::member(standby, STREAM, 1);
    raise(&client, own, &both[..1]).await?;
    let unfrozen = command("switch", &pair.standby, &abort).await?;
    unfrozen.assert_success()?;
    client.kv_client().put("unfrozen", "", None).await?;

    raise(&client, own, &both).await?;
    eventually("the standby has the freeze", PATIENCE, async || {
        refused(&pair, &["--abort"], "--primary-endpoints").await
    })
    .await?;
    let unfrozen = command("switch", &pair.standby, &abort).await?;
    unfrozen.assert_success()?;
    client.kv_client().put("unfrozen", "again", None).await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await
}

/// The user may write every key, but may not raise an alarm.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_reports_a_user_that_may_not_freeze_the_primary() -> Result<()> {
    let secured = || Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let pair = Pair::start(secured(), secured()).await?;
    let primary = &pair.primary;
    let standby = &pair.standby;
    let mut auth = primary.client().await?.auth_client();
    auth.user_add("writer", PASSWORD, None).await?;
    auth.role_add("writer").await?;
    let everything = Permission::read_write("").with_all_keys();
    auth.role_grant_permission("writer", everything).await?;
    auth.user_grant_role("writer", "writer").await?;

    let directory = tempfile::tempdir()?;
    let password = directory.path().join("password");
    std::fs::write(&password, PASSWORD)?;
    let password = format!("--primary-password-file={}", password.display());
    let security = primary.security().context("the cluster is not secured")?;
    let trusted = format!("--primary-cacert={}", security.ca_file());
    let urls = format!("--primary-endpoints={}", primary.endpoints());
    let user = "--primary-user=writer";
    let args = ["--dry-run", &urls, &trusted, user, &password];
    let output = command("switch", standby, &args).await?;
    output.assert_failure()?;
    let printed = &output.stderr;
    ensure!(printed.contains("must have role root"), "{printed}");
    Ok(())
}
