//! Tests each kind of halt at an entry that a real etcd can cause: the printed command must make the
//! standby equal to the primary. Also tests the requests that a query to the primary decides.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Context, Result, ensure};
use etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Client, CompactionOptions, Compare, CompareOp,
    ConnectOptions, DeleteOptions, GetOptions, Permission, Txn, TxnOp, UserAddOptions,
};
use etcd_syncer_harness::{
    Capture as _, Cluster, ClusterBuilder, Login, PATIENCE, Pair, Version, as_strs, attach,
    command, damage_standby, eventually, on, primary_args, put_last, run_quoted_commands,
    run_resync, tools,
};

/// Lets the instance query the primary. The standby is aligned, because both clusters are new.
pub(crate) async fn start(primary: impl Into<ClusterBuilder>, args: &[&str]) -> Result<Pair> {
    let pair = Pair::builder(primary, Version::V3_6).with_primary_endpoints();
    let mut pair = Box::pin(pair.args(args).start()).await?;
    pair.primary.client().await?.put("in/first", "", None).await?;
    pair.wait_in_sync().await?;
    Ok(pair)
}

pub(crate) async fn stop_instance(pair: &mut Pair) -> Result<()> {
    pair.wait_in_sync().await?;
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await.map(drop)
}

/// Waits for a halt whose message contains `cause`, and returns the `resync` command in it.
pub(crate) async fn wait_for_halt(pair: &mut Pair, cause: &str) -> Result<String> {
    let halted = pair.syncer.wait_status(cause, PATIENCE, |status| {
        let reason = status["halted"]["reason"].as_str();
        status["phase"] == "halted" && reason.is_some_and(|reason| reason.contains(cause))
    });
    let status = halted.await?;
    let reason = status["halted"]["reason"].as_str().context("no reason")?;
    let mut quoted = reason.split('`');
    let resync = quoted.find(|text| text.starts_with("etcd-syncer resync"));
    Ok(format!("`{}`", resync.context(reason.to_owned())?))
}

/// Neither the instance nor the learner is touched, and nothing is written to the primary before
/// the standby is in sync again.
async fn resync(pair: &mut Pair, printed: &str) -> Result<()> {
    run_quoted_commands(printed).await?;
    pair.wait_in_sync().await?;
    ensure!(pair.syncer.installations()?.len() == 1, "{}", pair.syncer.log()?);
    assert_equal(pair).await
}

async fn resync_past(pair: &mut Pair, cause: &str) -> Result<()> {
    let printed = wait_for_halt(pair, cause).await?;
    resync(pair, &printed).await
}

/// Replication continues, and `check` finds equal keys, leases, users and roles.
pub(crate) async fn assert_equal(pair: &mut Pair) -> Result<()> {
    pair.primary.client().await?.put("in/later", "", None).await?;
    pair.wait_in_sync().await?;
    let args = primary_args(&pair.primary)?;
    command("check", &pair.standby, &as_strs(&args)).await?.assert_success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_deeply_nested_transaction() -> Result<()> {
    tools::require(&["curl"])?;
    on(&[Version::V3_6], async |version| {
        let primary = Cluster::builder(version).extra_args(["--max-txn-ops=1024"]);
        let mut pair = start(primary, &[]).await?;
        let mut txn =
            r#"{"success":[{"request_put":{"key":"ZGVlcA==","value":"dg=="}}]}"#.to_owned();
        for _ in 0..160 {
            txn = format!(r#"{{"success":[{{"request_txn":{txn}}}]}}"#);
        }
        let url = format!("{}/v3/kv/txn", pair.primary.client_endpoints()[0]);
        let mut curl = tokio::process::Command::new("curl");
        curl.args(["-sf", &url, "-d", &txn]).capture().await?.assert_success()?;
        resync_past(&mut pair, "nested more than").await?;
        ensure!(pair.syncer.has_logged("nested-too-deeply")?);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_that_loses_keys() -> Result<()> {
    let mut pair = start(Version::V3_5, &[]).await?;
    let mut client = pair.primary.client().await?;
    client.put("z1", "old", None).await?;
    let delete = TxnOp::delete("z", Some(DeleteOptions::new().with_from_key()));
    let reput = Txn::new().and_then([delete, TxnOp::put("z1", "new", None)]);
    let revision = client.txn(reput).await?.header().context("no header")?.revision();
    client.compact(revision, Some(CompactionOptions::new().with_physical())).await?;
    let printed = wait_for_halt(&mut pair, "22376").await?;
    pair.primary.restart(0).await?;
    resync(&mut pair, &printed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revision_with_more_keys_than_the_standby_accepts() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).extra_args(["--max-txn-ops=12"]);
    let mut pair = Pair::builder(Version::V3_6, standby).with_primary_endpoints().start().await?;
    let puts = (0..100).map(|number| TxnOp::put(format!("k{number}"), "", None));
    pair.primary.client().await?.txn(Txn::new().and_then(Vec::from_iter(puts))).await?;
    resync_past(&mut pair, "--max-txn-ops").await
}

/// The halting entry changes no key, so the index in the 3.4 database stays before it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_password_on_an_idle_etcd_3_4() -> Result<()> {
    let mut pair = start(Version::V3_4, &[]).await?;
    let mut client = pair.primary.client().await?;
    // Either response is right. The primary shows whether a user was added.
    let _outcome = client.user_add("long", "p".repeat(73), None).await;
    client.user_add("short", "p", None).await?;
    assert_equal(&mut pair).await?;
    let _outcome = client.user_change_password("short", "p".repeat(73)).await;
    resync_past(&mut pair, "72 bytes").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_that_is_not_utf8() -> Result<()> {
    let mut pair = start(Version::V3_5, &[]).await?;
    let etcdctl = pair.primary.binaries()?.etcdctl.clone();
    let endpoints = pair.primary.endpoints();
    let change_role = async |verb: &str| {
        let mut etcdctl = tokio::process::Command::new(&etcdctl);
        etcdctl.args(["--endpoints", &endpoints, "role", verb]);
        // etcdctl prints the name, which is not text.
        let output = etcdctl.arg(OsStr::from_bytes(b"\xff")).output().await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    change_role("add").await?;
    let printed = wait_for_halt(&mut pair, "delete that user or role").await?;
    change_role("delete").await?;
    resync(&mut pair, &printed).await
}

/// Only the proposing member rejects the transaction, and two members have no majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_on_which_the_members_disagree() -> Result<()> {
    let mut pair = start(Cluster::builder(Version::V3_6).members(2), &[]).await?;
    let future = TxnOp::get("a", Some(GetOptions::new().with_revision(1_000)));
    let txn = Txn::new().and_then([future, TxnOp::put("a", "", None)]);
    ensure!(pair.primary.client_of(0).await?.txn(txn).await.is_err());
    let printed = wait_for_halt(&mut pair, "check --members").await?;
    run_quoted_commands(&printed).await?;
    let printed = wait_for_halt(&mut pair, "no majority agrees").await?;
    ensure!(pair.syncer.installations()?.is_empty());
    pair.primary.move_leader(0).await?;
    pair.primary.remove_member(pair.primary.member_id(1)?).await?;
    resync(&mut pair, &printed).await
}

fn put_if_less(key: &str, value: &str, also: &str) -> Txn {
    let puts = [TxnOp::put(key, value, None), TxnOp::put(also, value, None)];
    Txn::new().when([Compare::value(key, CompareOp::Less, value)]).and_then(puts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compared_value_that_differs_in_the_standby() -> Result<()> {
    let mut pair = start(Version::V3_6, &[]).await?;
    let mut client = pair.primary.client().await?;
    client.put("highest", "5", None).await?;
    pair.wait_in_sync().await?;
    let damage = vec![TxnOp::put("highest", "9", None)];
    damage_standby(&pair.standby.client().await?, damage).await?;
    client.txn(put_if_less("highest", "7", "in/result")).await?;
    resync_past(&mut pair, "another client writes").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compared_value_out_of_scope_halts_only_once_it_is_compacted() -> Result<()> {
    let mut pair = start(Version::V3_6, &["--include-prefix=in/"]).await?;
    let mut client = pair.primary.client().await?;
    client.put("highest", "5", None).await?;
    client.txn(put_if_less("highest", "7", "in/written")).await?;
    client.txn(put_if_less("highest", "6", "in/not-written")).await?;
    assert_equal(&mut pair).await?;

    // The current value serves if the key has not changed since.
    stop_instance(&mut pair).await?;
    client.txn(put_if_less("highest", "6", "in/not-written")).await?;
    compact_all(&mut client).await?;
    pair.syncer.respawn()?;
    assert_equal(&mut pair).await?;
    ensure!(pair.syncer.installations()?.is_empty());

    stop_instance(&mut pair).await?;
    client.txn(put_if_less("highest", "8", "in/written")).await?;
    compact_all(&mut client).await?;
    pair.syncer.respawn()?;
    resync_past(&mut pair, "no longer has the value").await
}

async fn compact_all(client: &mut Client) -> Result<()> {
    put_last(client).await?;
    let revision = client.get("any", None).await?.header().context("no header")?.revision();
    client.compact(revision, None).await?;
    Ok(())
}

/// Grants 13 permissions, two of which start at the same key. Their order is then unknown.
async fn provision(client: &mut Client) -> Result<()> {
    let mut permissions =
        vec![Permission::read_write("/config"), Permission::read_write("/config").with_prefix()];
    permissions.extend((0..11).map(|number| Permission::read_write(format!("/s{number}/"))));
    for permission in permissions {
        client.role_grant_permission("app", permission).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_grant_halts_only_if_a_later_grant_hides_its_outcome() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let mut pair = start(version, &[]).await?;
        let mut client = pair.primary.client().await?;
        client.role_add("app").await?;
        // One of these replaces a permission, and the other adds a duplicate.
        let lower = [Permission::read("/config"), Permission::read("/config").with_prefix()];
        for _ in 0..3 {
            provision(&mut client).await?;
        }
        for permission in &lower {
            client.role_grant_permission("app", permission.clone()).await?;
        }
        assert_equal(&mut pair).await?;
        provision(&mut client).await?;
        assert_equal(&mut pair).await?;
        ensure!(pair.syncer.installations()?.is_empty());

        stop_instance(&mut pair).await?;
        client.role_grant_permission("app", lower[0].clone()).await?;
        provision(&mut client).await?;
        pair.syncer.respawn()?;
        resync_past(&mut pair, "a later entry may have changed").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inverted_range_against_permissions_in_an_unknown_order_does_not_halt() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let standby = Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let mut pair = Pair::builder(primary, standby).with_primary_endpoints().start().await?;
    let mut root = pair.primary.client().await?;
    root.role_add("app").await?;
    provision(&mut root).await?;
    root.user_add("app", "", Some(UserAddOptions::new().with_no_pwd())).await?;
    root.user_grant_role("app", "app").await?;
    let security = pair.primary.security().context("not secured")?;
    let options = ConnectOptions::new().with_tls(security.as_user("app")?);
    let mut app = Box::pin(Client::connect(pair.primary.client_endpoints(), Some(options))).await?;
    // The request is in the log whether or not the primary permits it, and deletes nothing.
    let _outcome = app.delete("/s5/", Some(DeleteOptions::new().with_range("/s1/"))).await;
    assert_equal(&mut pair).await
}

/// After one of two alarms is cleared, etcd 3.5 grants leases again, but later versions do not. A
/// grant creates no revision, so a revocation removes its only trace.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncertain_grant_halts_only_once_the_lease_is_gone() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let binaries = Version::V3_5.binaries()?.with_unknown_patch_version(directory.path())?;
    let cluster = || Cluster::builder(Version::V3_5);
    let (primary, standby) = tokio::try_join!(cluster().start_from(binaries), cluster().start())?;
    let syncer = attach(&primary, &standby, &as_strs(&primary_args(&primary)?)).await?;
    let mut pair = Pair { syncer, primary, standby };
    let mut client = pair.primary.client().await?;
    let alarm = async |action, kind| {
        let mut options = AlarmOptions::new();
        options.with_member(7);
        client.clone().alarm(action, kind, Some(options)).await
    };
    alarm(AlarmAction::Activate, AlarmType::Nospace).await?;
    alarm(AlarmAction::Activate, AlarmType::Corrupt).await?;
    alarm(AlarmAction::Deactivate, AlarmType::Corrupt).await?;
    client.lease_client().grant(600, None).await?;
    client.kv_client().put("in/between", "", None).await?;
    stop_instance(&mut pair).await?;
    let lease = client.lease_client().grant(600, None).await?;
    client.lease_client().revoke(lease.id()).await?;
    alarm(AlarmAction::Deactivate, AlarmType::Nospace).await?;
    pair.syncer.respawn()?;
    put_last(&client).await?;
    client.put("in/last", "", None).await?;
    resync_past(&mut pair, "3.5.99").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_waits_for_the_leader_if_no_snapshot_can_be_fetched() -> Result<()> {
    let mut pair = start(Version::V3_6, &[]).await?;
    stop_instance(&mut pair).await?;
    run_resync(&pair.standby).await?.assert_success()?;
    pair.syncer.add_arg("--snapshot-bytes-max=1");
    pair.syncer.respawn()?;
    eventually("the instance waits for the leader", PATIENCE, async || {
        let log = pair.syncer.log()?;
        ensure!(log.contains("the leader sends one only after"), "{log}");
        Ok(())
    })
    .await?;
    let failures = pair.syncer.events("snapshot-not-fetched")?;
    ensure!(failures.len() == 3 && failures[0].contains("--snapshot-bytes-max"), "{failures:?}");
    // A new leader starts over with the learner.
    pair.primary.restart(0).await?;
    assert_equal(&mut pair).await
}
