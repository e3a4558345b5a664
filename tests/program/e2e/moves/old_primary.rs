//! Tests how `run` guards the old primary after a switchover or failover: it keeps the cluster
//! frozen, reports a split brain, and renews the leases of clients that have not moved.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, PutOptions};
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::{
    Capture as _, Cluster, PATIENCE, Pair, SitesFile, Source, Version, as_strs, binary, eventually,
    on, run_until_step, secured_pair, wait_phase, wait_same_keys_and_values,
};
use serde_json::{Value, json};

pub(crate) async fn wait_guard(pair: &mut Pair, state: &str, freezes: u64) -> Result<Value> {
    let what = format!("the old primary is {state}, after {freezes} freezes");
    let waiting = pair.syncer.wait_status(&what, PATIENCE, |status| {
        let promotion = &status["promotion"];
        promotion["old_primary"] == state && promotion["freezes"] == freezes
    });
    waiting.await
}

pub(crate) async fn wait_unverifiable(pair: &mut Pair) -> Result<Value> {
    let is_reported = |it: &Value| it["promotion"]["writability"]["reason"] == "unverifiable";
    let status = pair.syncer.wait_status("unverifiable", PATIENCE, is_reported).await?;
    let metric = pair.syncer.metric("etcd_syncer_old_primary_unverifiable");
    ensure!(metric.await? == 1.0);
    Ok(status)
}

async fn assert_frozen(pair: &Pair) -> Result<()> {
    let mut old = pair.primary.client().await?;
    ensure!(old.put("late", "", None).await.is_err(), "the old primary accepts puts");
    let deleted = old.delete("before", None).await;
    ensure!(deleted.is_err(), "the old primary accepts deletes");
    Ok(())
}

/// Makes the old primary a standby, while the flat instance still guards it.
pub(crate) async fn rejoin(pair: &Pair) -> Result<()> {
    let sites = SitesFile::write(&pair.primary, &pair.standby, Source::Watch, "")?.started()?;
    sites.rejoin(Paris, &["--dry-run"]).await?;
    sites.rejoin(Paris, &["--yes"]).await.map(drop)
}

pub(crate) async fn clear_alarms(client: &Client, kinds: &[AlarmType]) -> Result<()> {
    let mut maintenance = client.maintenance_client();
    let raised = maintenance.alarm(AlarmAction::Get, AlarmType::None, None);
    let raised = raised.await?;
    for alarm in raised.alarms().iter().filter(|raised| kinds.contains(&raised.alarm())) {
        let mut options = AlarmOptions::new();
        options.with_member(alarm.member_id());
        let clearing = maintenance.alarm(AlarmAction::Deactivate, alarm.alarm(), Some(options));
        clearing.await?;
    }
    Ok(())
}

async fn has_key(client: &mut Client, key: &str) -> Result<bool> {
    Ok(client.get(key, None).await?.count() == 1)
}

async fn wait_deleted(client: &mut Client, key: &str) -> Result<()> {
    eventually(&format!("{key} is deleted"), PATIENCE, async || {
        ensure!(!has_key(client, key).await?);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_renewed_on_the_frozen_primary_stays_held_on_the_new_one() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let mut pair = secured_pair(version, Source::Raft, &[]).await?;
        let mut old = pair.primary.client().await?;
        let mut leases = Vec::new();
        for key in ["held", "abandoned"] {
            let lease = old.lease_grant(10, None).await?.id();
            let attached = PutOptions::new().with_lease(lease);
            old.put(key, "", Some(attached)).await?;
            leases.push(lease);
        }
        let (mut keeper, _responses) = old.lease_keep_alive(leases[0]).await?;
        let renewing = tokio::spawn(async move {
            while keeper.keep_alive().await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        // The users came before the first key and put the standby ahead, so keys share a revision.
        pair.switch_ahead_of_clients(&["--accept-inexact-keys"]).await?;
        let opened = Instant::now();
        let is_listed = |status: &Value| status["promotion"]["leases_left_behind"] == 1;
        let status = pair.syncer.wait_status("a lease", PATIENCE, is_listed).await?;
        let listed = &status["promotion"]["leases"][0];
        ensure!(listed["id"] == format!("{:x}", leases[0]), "{status}");
        ensure!(listed["keys"] == serde_json::json!(["held"]), "{status}");
        ensure!(pair.syncer.metric("etcd_syncer_leases_left_behind").await? == 1.0);
        let mut status = tokio::process::Command::new(binary());
        status.args(["status", "--listen-status", &pair.syncer.status_address()]);
        let shown = status.capture().await?.stdout;
        ensure!(shown.contains(&format!("lease {:x}: held", leases[0])), "{shown}");
        // Outlast the TTL, so that only renewals can have kept a lease alive.
        tokio::time::sleep_until((opened + Duration::from_secs(15)).into()).await;
        let mut new = pair.standby.client().await?;
        wait_deleted(&mut new, "abandoned").await?;
        ensure!(has_key(&mut new, "held").await?, "{}", pair.syncer.log()?);

        renewing.abort();
        pair.primary.kill(0)?;
        wait_guard(&mut pair, "unreachable", 0).await?;
        wait_deleted(&mut new, "held").await?;
        let log = pair.syncer.log()?;
        ensure!(!log.contains("ERROR"), "{log}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfrozen_primary_is_frozen_again_until_it_is_made_a_standby() -> Result<()> {
    on(&[Version::V3_5], async |version| {
        let mut pair = secured_pair(version, Source::Watch, &[]).await?;
        pair.run_move("switch", &[]).await?;
        wait_guard(&mut pair, "frozen", 0).await?;
        let old = pair.primary.client().await?;
        let both = [AlarmType::Nospace, AlarmType::Corrupt];
        let enough = if version <= Version::V3_5 { 1 } else { 2 };
        clear_alarms(&old, &both[..enough]).await?;
        wait_guard(&mut pair, "frozen", 1).await?;
        assert_frozen(&pair).await?;

        // A restarted instance resumes guarding, even though the stream's former user is gone.
        pair.syncer.kill()?;
        clear_alarms(&old, &both).await?;
        let repeated = pair.try_move("switch", &[]).await?;
        let printed = &repeated.stderr;
        ensure!(!repeated.is_success() && printed.contains("SPLIT BRAIN"), "{printed}");
        pair.syncer.respawn()?;
        let status = wait_guard(&mut pair, "frozen", 1).await?;
        assert_frozen(&pair).await?;
        ensure!(status["phase"] == "promoted", "{status}");
        ensure!(pair.syncer.get("/readyz").await?.status == 200);
        ensure!(pair.syncer.get("/insync").await?.status == 503);

        rejoin(&pair).await?;
        wait_guard(&mut pair, "released", 1).await?;
        // The promotion is outdated now, and must not freeze the new standby.
        let outdated = pair.try_move("promote", &["--fence-primary"]).await?;
        let printed = outdated.stderr;
        ensure!(printed.contains("[wrong-direction]"), "{printed}");
        pair.try_move("switch", &[]).await?.assert_error(1, "wrong-direction")?;
        // Allow several polls of the guard, which must do nothing.
        tokio::time::sleep(Duration::from_secs(1)).await;
        pair.primary.client().await?.put("x", "", None).await?;
        pair.syncer.terminate()?;
        ensure!(pair.syncer.wait_exit(PATIENCE).await? == Some(0));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_primary_that_returns_is_only_reported_while_fencing_is_off() -> Result<()> {
    on(&[Version::V3_7], async |version| {
        let mut pair = secured_pair(version, Source::Raft, &[]).await?;
        pair.primary.kill(0)?;
        let promoted = pair.run_move("promote", &["--fence-primary=false"]).await?;
        ensure!(promoted["is_primary_checked"] == false, "{promoted}");
        wait_guard(&mut pair, "unreachable", 0).await?;
        pair.primary.restart(0).await?;
        wait_guard(&mut pair, "writable", 0).await?;
        ensure!(pair.syncer.metric("etcd_syncer_split_brain").await? == 1.0);
        for args in [&["--fence-primary=false"][..], &["--dry-run"]] {
            let repeated = pair.try_move("promote", args).await?;
            repeated.assert_code(1)?;
            ensure!(repeated.stderr.contains("SPLIT BRAIN"), "{repeated:?}");
        }
        pair.primary.client().await?.put("x", "", None).await?;

        pair.primary.kill(0)?;
        pair.run_move("promote", &["--fence-primary"]).await?;
        pair.primary.spawn(0)?;
        wait_guard(&mut pair, "frozen", 1).await?;
        assert_frozen(&pair).await?;
        ensure!(pair.syncer.metric("etcd_syncer_split_brain").await? == 0.0);
        pair.standby.client().await?.put("x", "", None).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_a_failover_freezes_the_old_primary_only_if_all_clients_move() -> Result<()> {
    for (scope, is_frozen) in [
        ("", true),
        ("--rewrite-prefix==b/", true),
        ("--include-prefix=a/", false),
        ("--exclude-prefix=b/", true),
    ] {
        let args = [scope].into_iter().filter(|arg| !arg.is_empty());
        let pair = Pair::builder(Version::V3_6, Version::V3_6).key("a/1", "1").args(args);
        let mut pair = Box::pin(pair.with_primary_endpoints().start()).await?;
        pair.wait_in_sync().await?;
        pair.primary.kill(0)?;
        let promoted = pair.run_move("promote", &[]).await?;
        ensure!(promoted["is_primary_fenced"] == is_frozen, "{scope}: {promoted}");
        pair.primary.spawn(0)?;
        let state = if is_frozen { "frozen" } else { "serves_other_keys" };
        wait_guard(&mut pair, state, is_frozen.into()).await?;
        pair.run_move("promote", &[]).await?;
        let written = pair.primary.client().await?.put("a/late", "", None).await;
        ensure!(written.is_err() == is_frozen, "{scope}: {written:?}");
        if !is_frozen {
            wait_guard(&mut pair, "writable", 0).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_choice_without_a_file_must_say_whether_to_freeze() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_same().await?;
    pair.syncer.kill()?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &[]).await?;
    pair.primary.restart(0).await?;
    pair.try_move("promote", &["--as-is"]).await?.assert_code(64)?;
    pair.try_move("promote", &["--as-is", "--fence-primary=false"]).await?.assert_code(1)?;
    pair.primary.client().await?.put("x", "", None).await?;
    pair.run_move("promote", &["--as-is", "--fence-primary"]).await?;
    assert_frozen(&pair).await
}

/// After the move, the old primary's DNS name or load balancer may point to the new primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guard_never_freezes_another_cluster() -> Result<()> {
    let mut pair = secured_pair(Version::V3_6, Source::Raft, &[]).await?;
    pair.run_move("switch", &[]).await?;
    let other = Cluster::builder(Version::V3_6).start().await?;
    other.client().await?.put("a", "", None).await?;
    let endpoints = format!("--primary-endpoints={}", other.endpoints());
    pair.syncer.respawn_with([endpoints])?;
    let status = wait_unverifiable(&mut pair).await?;
    let detail = status["promotion"]["detail"].as_str().unwrap_or_default();
    ensure!(detail.contains("another cluster"), "{status}");
    other.client().await?.put("b", "", None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn run_outlives_the_promotion_and_resumes_after_an_abort() -> Result<()> {
    let mut pair = secured_pair(Version::V3_6, Source::Raft, &[]).await?;
    let args = pair.move_args(&[])?;
    drop(run_until_step("switch", &pair.standby, &as_strs(&args), "standby-fenced").await?);
    wait_phase(&mut pair.syncer, "promoting").await?;
    pair.try_move("switch", &["--abort"]).await?.assert_success()?;
    pair.primary.client().await?.put("after", "", None).await?;
    pair.wait_in_sync().await?;
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;

    // `run` must outlive the hook: in a container, the command and its hook would be killed when
    // `run` exits.
    pair.primary.kill(0)?;
    let pid = pair.syncer.pid();
    let hook = format!("--on-open=sleep 6; grep -q 'State:.[RSD]' /proc/{pid}/status");
    let promoted = pair.run_move("promote", &[&hook, "--fence-primary=false"]).await;
    promoted.with_context(|| pair.syncer.log().unwrap_or_default())?;
    wait_guard(&mut pair, "unreachable", 0).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_of_all_keys_does_not_end_the_guard() -> Result<()> {
    let pair = Pair::builder(Version::V3_5, Version::V3_5).key("a", "1");
    let mut pair = Box::pin(pair.with_primary_endpoints().start()).await?;
    pair.wait_in_sync().await?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &["--fence-primary"]).await?;
    wait_guard(&mut pair, "unreachable", 0).await?;
    pair.standby.etcdctl(&["del", "", "--from-key"]).await?;
    let is_reported = |status: &Value| status["promotion"]["records_error"].is_string();
    let waiting = pair.syncer.wait_status("the loss", PATIENCE, is_reported);
    waiting.await?;
    ensure!(pair.syncer.metric("etcd_syncer_guard_interrupted").await? == 1.0);
    pair.primary.restart(0).await?;
    wait_guard(&mut pair, "writable", 0).await?;

    // Both hints work.
    pair.run_move("promote", &["--as-is", "--fence-primary"]).await?;
    ensure!(pair.primary.client().await?.put("late", "", None).await.is_err());
    let is_guarded = |status: &Value| status["promotion"]["keeps_frozen"] == true;
    pair.syncer.wait_status("the guard", PATIENCE, is_guarded).await?;
    pair.standby.etcdctl(&["del", "", "--from-key"]).await?;
    pair.syncer.wait_status("the loss", PATIENCE, is_reported).await?;
    pair.try_move("remove", &[]).await?.assert_success()?;
    let is_released = |status: &Value| status["promotion"]["old_primary"] == "released";
    pair.syncer.wait_status("the end of the guard", PATIENCE, is_released).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_records_of_a_full_cluster_can_be_removed() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_in_sync().await?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &[]).await?;
    let mut new = pair.standby.client().await?;
    new.alarm(AlarmAction::Activate, AlarmType::Nospace, None).await?;
    pair.try_move("remove", &["--force"]).await?.assert_success()?;
    ensure!(!has_key(&mut new, "-etcd-syncer-meta-/test/checkpoint").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remove_ends_the_guard_of_a_failover_only_once_the_old_primary_is_frozen() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.primary.client().await?.put("a", "1", None).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &[]).await?;
    pair.try_move("remove", &[]).await?.assert_error(1, "old-primary-unreadable")?;
    pair.primary.restart(0).await?;
    pair.try_move("remove", &[]).await?.assert_error(1, "split-brain")?;
    pair.run_move("promote", &["--fence-primary"]).await?;
    ensure!(pair.run_move("remove", &[]).await?["changed"] == true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remove_takes_an_empty_old_primary_for_a_lost_one() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &[]).await?;
    pair.primary.restart(0).await?;
    pair.try_move("remove", &[]).await?.assert_error(1, "old-primary-unreadable")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remove_keeps_the_login_that_another_learner_may_use() -> Result<()> {
    let pair = secured_pair(Version::V3_6, Source::Raft, &[]).await?;
    pair.run_move("switch", &[]).await?;
    pair.standby.add_learner("http://127.0.0.1:1").await?;
    let removed = pair.run_move("remove", &[]).await?;
    ensure!(removed["changed"] == true && removed["users"] == json!([]), "{removed}");
    ensure!(removed["warnings"].to_string().contains("is kept"), "{removed}");
    Ok(())
}
