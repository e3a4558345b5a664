//! Tests the safety checks of a promotion, and the signals that move clients once the standby
//! accepts writes: the open key and the `--on-open` hook.

use anyhow::{Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_harness::{
    Cluster, HOST, Login, PASSWORD, PATIENCE, Pair, STREAM, SYNCER, Source, Syncer, Version,
    as_strs, clusters, command, free_port, report, run_quoted_commands, run_until_step,
    secured_pair,
};
use etcd_syncer_model::pipeline::{freeze, reserved};
use etcd_syncer_replica::LeaseSignal;
use serde_json::Value;

use crate::e2e::replication::mvcc_history::wait_signal;

async fn open_key(cluster: &Cluster) -> Result<Option<String>> {
    let mut client = cluster.client().await?;
    let found = client.get(reserved::open_key(STREAM), None).await?;
    let value = found.kvs().first().map(|kv| kv.value_str());
    Ok(value.transpose()?.map(str::to_owned))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promote_is_refused_while_an_instance_has_contact_with_the_leader() -> Result<()> {
    let refuses = async |source| {
        let mut pair = secured_pair(Version::V3_6, source, &[]).await?;
        wait_signal(&pair.standby, LeaseSignal::LeaderContact).await?;
        let outdated = format!("--primary-endpoints=http://127.0.0.1:{}", free_port()?);
        for args in [&["--dry-run"][..], &["--yes", &outdated]] {
            let refused = command("promote", &pair.standby, args).await?;
            let printed = &refused.stderr;
            let is_refused = refused.code == Some(1);
            ensure!(is_refused && printed.contains("in contact with its"), "{printed}");
        }
        ensure!(open_key(&pair.standby).await?.is_none());
        // The leftover signal of an instance that died with the primary must not block the
        // promotion.
        pair.syncer.kill()?;
        pair.primary.kill(0)?;
        let promoted = command("promote", &pair.standby, &["--yes"]).await?;
        let printed = &promoted.stderr;
        ensure!(promoted.is_success() && printed.contains("NOT CHECKED"), "{printed}");
        Ok(())
    };
    tokio::try_join!(Box::pin(refuses(Source::Raft)), Box::pin(refuses(Source::Watch)))?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_promotion_can_freeze_a_healthy_primary() -> Result<()> {
    let mut pair = secured_pair(Version::V3_6, Source::Raft, &[]).await?;
    pair.syncer.kill()?;
    let mut client = pair.primary.client().await?;
    client.user_revoke_role(HOST, "root").await?;
    let dry_run = ["--force", "--dry-run"];
    let refused = pair.try_move("promote", &dry_run).await?;
    let printed = refused.stderr;
    ensure!(printed.contains("freezing the primary needs"), "{printed}");
    client.user_grant_role(HOST, "root").await?;
    pair.run_move("promote", &["--force"]).await?;
    let written = pair.primary.client().await?.put("a", "", None).await;
    ensure!(written.is_err(), "both clusters accept writes");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hook_runs_when_the_standby_is_open() -> Result<()> {
    let pair = secured_pair(Version::V3_6, Source::Raft, &[]).await?;
    let unparsable = ["--dry-run", "--on-open=echo 'a"];
    let refused = pair.try_move("switch", &unparsable).await?;
    refused.assert_code(64)?;
    // Nothing about a hook stops a failover.
    let failover = [&unparsable[..], &["--force"]].concat();
    let forecast = pair.run_move("promote", &failover).await?;
    let caveats = forecast["caveats"].to_string();
    ensure!(caveats.contains(r#""subject":"hook""#), "{caveats}");
    let builder = Syncer::builder(&pair.primary, &pair.standby)?.stream("another");
    let warning = builder.args([unparsable[1]]).spawn()?;
    warning.wait_logged("hook-cannot-run").await?;
    drop(warning);

    let started = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    let failing = ["--json", "--on-open=echo no route >&2; exit 7"];
    let failed = pair.try_move("switch", &failing).await?;
    failed.assert_code(1)?;
    let failed = failed.json()?;
    ensure!(failed["standby"] == format!("{:x}", pair.standby.cluster_id().await?), "{failed}");
    ensure!(failed["on_open"]["exit_code"] == 7, "{failed}");
    ensure!(failed["on_open"]["output"] == "no route\n", "{failed}");
    let opened: u64 = open_key(&pair.standby).await?.unwrap_or_default().parse()?;
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    ensure!((started..=now).contains(&opened), "{opened}");

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("etcd-syncer.yaml");
    std::fs::write(&file, "on-open: env | grep ^ON_OPEN_ | sort\non-open-timeout: 1m\n")?;
    let config = format!("--config={}", file.display());
    let repeated = pair.run_move("switch", &[&config]).await?;
    let expected = format!(
        "ON_OPEN_KIND=switchover\nON_OPEN_OLD_SITE=\nON_OPEN_PRIMARY_CLUSTER_ID={:x}\n\
         ON_OPEN_PRIMARY_ENDPOINTS={}\nON_OPEN_REVISION={}\nON_OPEN_SITE=\n\
         ON_OPEN_STANDBY_CLUSTER_ID={:x}\nON_OPEN_STANDBY_ENDPOINTS={}\n\
         ON_OPEN_STREAM={STREAM}\n",
        pair.primary.cluster_id().await?,
        pair.primary.endpoints(),
        repeated["revision"],
        pair.standby.cluster_id().await?,
        pair.standby.endpoints(),
    );
    ensure!(repeated["on_open"]["output"] == expected, "{repeated}");

    // Once a later switchover has frozen this cluster, repeating the command must be refused.
    let mut frozen = AlarmOptions::new();
    frozen.with_member(freeze::member(ClusterId(1), STREAM, 1).0);
    let mut new = pair.standby.client().await?;
    new.alarm(AlarmAction::Activate, AlarmType::Corrupt, Some(frozen)).await?;
    let stale = pair.try_move("switch", &[&config]).await?;
    let printed = stale.stderr;
    ensure!(printed.contains("DO NOT CLEAR") && stale.stdout.is_empty(), "{printed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_abort_prints_a_command_that_unfreezes_the_primary() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_in_sync().await?;
    let args = pair.move_args(&[])?;
    drop(run_until_step("switch", &pair.standby, &as_strs(&args), "standby-fenced").await?);
    let damaged = reserved::checkpoint_key(STREAM);
    pair.standby.client().await?.put(damaged, "x", None).await?;
    let refused = pair.try_move("switch", &["--abort"]).await?;
    refused.assert_failure()?;
    let printed = refused.stderr;
    let (_, remedy) = printed.split_once("NEVER OPEN").unwrap_or_default();
    run_quoted_commands(remedy).await?;
    pair.primary.client().await?.put("a", "", None).await?;
    Ok(())
}

/// A new primary sends a new learner its whole raft log, at the start of which auth is disabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_auth_is_not_disabled_while_old_entries_are_replicated() -> Result<()> {
    let primary = Cluster::builder(Version::V3_5);
    let standby = Cluster::builder(Version::V3_6);
    let standby = standby.secured(Login::Passwords);
    let (primary, standby) = clusters(primary, standby).await?;
    let mut client = primary.client().await?;
    client.user_add("early", PASSWORD, None).await?;
    client.user_add("root", PASSWORD, None).await?;
    client.user_grant_role("root", "root").await?;
    // More data than fits in one message from the leader, so that it is replicated before the later
    // entries.
    for key in 0..30 {
        client.put([key + 1], vec![0; 200_000], None).await?;
    }
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    client.auth_enable().await?;
    let mut syncer = builder.spawn()?;
    let in_sync = |status: &Value| status["not_in_sync"].is_null();
    syncer.wait_status("in sync", PATIENCE, in_sync).await?;
    ensure!(!syncer.has_logged("auth-disabled")?, "{}", syncer.log()?);
    let users = standby.client().await?.user_list().await?;
    ensure!(users.users() == ["early", SYNCER, "root"], "{users:?}");

    let root = format!("--user=root:{PASSWORD}");
    primary.etcdctl(&[&root, "auth", "disable"]).await?;
    syncer.wait_logged("auth-disabled").await.map(drop)
}

/// etcd 3.4 accepts no password hashes, so root cannot log in to this standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remove_does_not_delete_the_last_user_that_can_log_in() -> Result<()> {
    let secured = |version| Cluster::builder(version).secured(Login::Both);
    let mut pair = Pair::start(secured(Version::V3_6), secured(Version::V3_4)).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    let standby = &pair.standby;
    let promoted = report("promote", standby, &["--yes", "--force"]).await?;
    ensure!(promoted["users_without_password"].to_string().contains("root"), "{promoted}");
    let refused = command("remove", standby, &["--dry-run"]).await?;
    let printed = &refused.stderr;
    ensure!(!refused.is_success() && printed.contains("user passwd"), "{printed}");
    command("remove", standby, &["--force", "--yes"]).await?.assert_success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_after_an_interrupted_or_finished_failover_ignore_nothing() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_same().await?;
    pair.syncer.kill()?;
    pair.primary.client().await?.put("on-disk", "", None).await?;
    pair.primary.stop(0).await?;
    drop(run_until_step("promote", &pair.standby, &["--yes"], "standby-fenced").await?);
    pair.try_move("promote", &["--abort", "--dry-run"]).await?.assert_code(64)?;

    let data_dir = format!("--data-dir={}", pair.primary.data_dir(0)?.display());
    let printed = pair.try_move("promote", &[&data_dir]).await?.stderr;
    ensure!(printed.contains("[data-dir-too-late]"), "{printed}");
    run_quoted_commands(&printed).await?;
    drop(run_until_step("promote", &pair.standby, &["--yes", &data_dir], "standby-fenced").await?);
    pair.run_move("promote", &[&data_dir, "--fence-primary=false"]).await?;
    ensure!(pair.standby.client().await?.get("on-disk", None).await?.count() == 1);

    pair.primary.restart(0).await?;
    let printed = pair.try_move("switch", &[]).await?.stderr;
    ensure!(printed.contains("[already-promoted]"), "{printed}");
    Ok(())
}
