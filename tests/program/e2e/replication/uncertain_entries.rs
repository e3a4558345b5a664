//! Tests entries whose outcome depends on alarms, restarts or stale user records, which the log does
//! not show. The primary must settle them, unless its members really differ.

use anyhow::{Context as _, Result, ensure};
use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Client, CompactionOptions, ConnectOptions, GetOptions,
    Txn, TxnOp, UserAddOptions,
};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, Login, PATIENCE, Pair, Version, eventually, run_quoted_commands,
    run_resync,
};

use crate::e2e::faults::halts::{assert_equal, start, stop_instance, wait_for_halt};

const LOOKUP: &str = "querying the primary for the outcome of an entry";

async fn set_alarm(primary: &Cluster, action: AlarmAction, kind: AlarmType) -> Result<()> {
    let mut options = AlarmOptions::new();
    options.with_member(7);
    let mut client = primary.client().await?;
    client.alarm(action, kind, Some(options)).await?;
    Ok(())
}

/// Does not wait for `/health`, which fails during an alarm.
async fn restart_first_member(primary: &mut Cluster) -> Result<()> {
    primary.stop(0).await?;
    primary.spawn(0)?;
    eventually("the member serves reads", PATIENCE, async || {
        primary.client_of(0).await?.get("-", None).await?;
        Ok(())
    })
    .await
}

/// Leaves the instance stopped, with a checkpoint from a snapshot that has the alarm NOSPACE.
async fn install_snapshot_and_stop(pair: &mut Pair) -> Result<()> {
    stop_instance(pair).await?;
    run_resync(&pair.standby).await?.assert_success()?;
    pair.syncer.respawn()?;
    stop_instance(pair).await?;
    ensure!(pair.syncer.installations()?.len() == 1);
    Ok(())
}

/// The instance sees the retries only after the operator has compacted and disarmed. The revision
/// that the first attempt would have created is gone by then.
async fn retries_during_nospace(version: Version) -> Result<()> {
    let mut pair = start(Cluster::builder(version).members(3), &[]).await?;
    let mut client = pair.primary.client().await?;
    client.put("second", "", None).await?;
    set_alarm(&pair.primary, AlarmAction::Activate, AlarmType::Nospace).await?;
    install_snapshot_and_stop(&mut pair).await?;
    for _ in 0..50 {
        ensure!(client.put("retried", "1", None).await.is_err());
        ensure!(client.lease_grant(600, None).await.is_err());
    }
    client.delete("in/first", None).await?;
    let deleted = client.delete("second", None).await?;
    let revision = deleted.header().context("no header")?.revision();
    let physical = CompactionOptions::new().with_physical();
    client.compact(revision, Some(physical)).await?;
    set_alarm(&pair.primary, AlarmAction::Deactivate, AlarmType::Nospace).await?;
    client.put("retried", "1", None).await?;
    pair.syncer.respawn()?;
    assert_equal(&mut pair).await?;
    let lookups = pair.syncer.log()?.matches(LOOKUP).count();
    ensure!((1..10).contains(&lookups), "{lookups} lookups");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_after_a_snapshot_during_nospace_on_3_4() -> Result<()> {
    Box::pin(retries_during_nospace(Version::V3_4)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_after_a_snapshot_during_nospace_on_3_5() -> Result<()> {
    Box::pin(retries_during_nospace(Version::V3_5)).await
}

/// Clearing CORRUPT also ends the effect of NOSPACE, which the snapshot still lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_are_accepted_despite_the_alarm_of_a_snapshot() -> Result<()> {
    let mut pair = start(Version::V3_5, &[]).await?;
    set_alarm(&pair.primary, AlarmAction::Activate, AlarmType::Nospace).await?;
    set_alarm(&pair.primary, AlarmAction::Activate, AlarmType::Corrupt).await?;
    set_alarm(&pair.primary, AlarmAction::Deactivate, AlarmType::Corrupt).await?;
    install_snapshot_and_stop(&mut pair).await?;
    let mut client = pair.primary.client().await?;
    client.lease_grant(600, None).await?;
    client.put("accepted", "1", None).await?;
    client.put("accepted", "1", None).await?;
    pair.syncer.respawn()?;
    assert_equal(&mut pair).await
}

async fn start_secured(primary: ClusterBuilder) -> Result<Pair> {
    let standby = Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let pair = Pair::builder(primary.secured(Login::Certificates), standby);
    Box::pin(pair.with_primary_endpoints().start()).await
}

async fn add_user(root: &mut Client, name: &str) -> Result<()> {
    let options = UserAddOptions::new().with_no_pwd();
    root.user_add(name, "", Some(options)).await?;
    Ok(())
}

async fn client_as(primary: &Cluster, name: &str) -> Result<Client> {
    let security = primary.security().context("not secured")?;
    let options = ConnectOptions::new().with_tls(security.as_user(name)?);
    Ok(Box::pin(Client::connect(primary.client_endpoints(), Some(options))).await?)
}

/// An alarm ends the permission checks of these versions, and a restart brings them back.
async fn denied_requests_during_an_alarm(primary: ClusterBuilder) -> Result<()> {
    let mut pair = start_secured(primary).await?;
    let mut root = pair.primary.client().await?;
    add_user(&mut root, "app").await?;
    root.put("kept", "", None).await?;
    set_alarm(&pair.primary, AlarmAction::Activate, AlarmType::Nospace).await?;
    restart_first_member(&mut pair.primary).await?;
    let mut app = client_as(&pair.primary, "app").await?;
    ensure!(app.role_add("denied").await.is_err());
    ensure!(app.delete("kept", None).await.is_err());
    set_alarm(&pair.primary, AlarmAction::Deactivate, AlarmType::Nospace).await?;
    assert_equal(&mut pair).await?;
    ensure!(pair.syncer.log()?.contains(LOOKUP));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_requests_after_a_restart_during_an_alarm_on_3_4() -> Result<()> {
    Box::pin(denied_requests_during_an_alarm(Cluster::builder(Version::V3_4))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_requests_after_a_restart_during_an_alarm_on_3_5() -> Result<()> {
    Box::pin(denied_requests_during_an_alarm(Cluster::builder(Version::V3_5).patch(21))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_who_is_created_again_with_and_without_role_root() -> Result<()> {
    let mut pair = start_secured(Cluster::builder(Version::V3_5)).await?;
    let mut root = pair.primary.client().await?;
    let mut admin = client_as(&pair.primary, "admin").await?;
    add_user(&mut root, "admin").await?;
    root.user_grant_role("admin", "root").await?;
    root.user_delete("admin").await?;
    add_user(&mut root, "admin").await?;
    // Either response is right.
    let _outcome = admin.put("uncertain", "", None).await;
    root.user_grant_role("admin", "root").await?;
    for number in 0..20 {
        admin.put("ordinary", number.to_string(), None).await?;
    }
    assert_equal(&mut pair).await?;
    let log = pair.syncer.log()?;
    ensure!(log.contains(LOOKUP) && !log.contains("ERROR"), "{log}");
    ensure!(log.matches("recently got role root").count() == 1, "{log}");
    Ok(())
}

/// Only the restarted member still rejects puts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_members_halt_and_resync_copies_the_majority() -> Result<()> {
    let mut pair = start(Cluster::builder(Version::V3_5).members(3), &[]).await?;
    set_alarm(&pair.primary, AlarmAction::Activate, AlarmType::Nospace).await?;
    set_alarm(&pair.primary, AlarmAction::Activate, AlarmType::Corrupt).await?;
    set_alarm(&pair.primary, AlarmAction::Deactivate, AlarmType::Corrupt).await?;
    restart_first_member(&mut pair.primary).await?;
    let mut majority = pair.primary.client_of(1).await?;
    majority.put("divides", "", None).await?;
    let printed = wait_for_halt(&mut pair, "have diverged").await?;
    set_alarm(&pair.primary, AlarmAction::Deactivate, AlarmType::Nospace).await?;
    run_quoted_commands(&printed).await?;
    let outvoted = format!("member {:x}", pair.primary.member_id(0)?);
    let advice = pair.syncer.wait_status("the advice", PATIENCE, |status| {
        let status = status.to_string();
        status.contains(&outvoted) && status.contains("most members agree with the standby")
    });
    advice.await?;
    let copied = pair.standby.client().await?.get("divides", None).await?;
    ensure!(copied.count() == 1);
    Ok(())
}

/// Only the proposing member rejects the transaction, and the endpoint leads to that member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_members_does_not_speak_for_the_others() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).members(2);
    let mut pair = Box::pin(Pair::builder(primary, Version::V3_6).start()).await?;
    stop_instance(&mut pair).await?;
    let first = pair.primary.client_endpoints().swap_remove(0);
    pair.syncer.add_arg(format!("--primary-endpoints={first}"));
    pair.syncer.respawn()?;
    let future = TxnOp::get("a", Some(GetOptions::new().with_revision(1_000)));
    let txn = Txn::new().and_then([future, TxnOp::put("a", "", None)]);
    ensure!(pair.primary.client_of(0).await?.txn(txn).await.is_err());
    wait_for_halt(&mut pair, "list every member in --primary-endpoints").await?;
    Ok(())
}
