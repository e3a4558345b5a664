//! Tests stray writes, which other clients make to a standby before its promotion. They must be
//! detected, saved to a file and repaired.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, PutOptions};
use etcd_syncer_base::etcd::base64;
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, Login, PATIENCE, Pair, PairBuilder, Source, Syncer, Version, as_strs,
    attach_within, eventually, read_keys, report, run_until_step, run_until_step_with,
};
use serde_json::Value;

const COUNTER: &str = "etcd_syncer_stray_writes_total";
const KEYS: [&str; 3] = ["app/changed", "app/deleted", "app/leased"];
/// The records that [`write_strays`] leaves in `stray-writes.jsonl`.
const SAVED: [&str; 4] = [
    "put app/changed stray-secret",
    "put app/added\\n stray-secret",
    "delete app/deleted",
    "put app/leased right (leased)",
];

/// The settings for a pair whose primary contains [`KEYS`].
fn with_keys(cluster: impl Into<ClusterBuilder>) -> PairBuilder {
    let cluster = cluster.into();
    let pair = Pair::builder(cluster.clone(), cluster);
    KEYS.iter().fold(pair, |pair, key| pair.key(key, "right"))
}

async fn in_sync(pair: PairBuilder) -> Result<Pair> {
    let mut pair = Box::pin(pair.start()).await?;
    pair.wait_in_sync().await?;
    Ok(pair)
}

async fn aligned(version: Version) -> Result<Pair> {
    in_sync(with_keys(version).seeded()).await
}

fn stray_file(pair: &Pair) -> PathBuf {
    pair.syncer.data_dir().join("stray-writes.jsonl")
}

/// Waits until the instance has counted `total` stray writes and is in sync again.
async fn wait_repaired(pair: &mut Pair, total: u64) -> Result<()> {
    let is_repaired = |status: &Value| {
        status["stray_writes"]["total"] == total && status["not_in_sync"].is_null()
    };
    pair.syncer.wait_status("the repair", PATIENCE, is_repaired).await?;
    assert_right(&pair.standby).await
}

/// Like [`wait_repaired`], for a busy primary, with which the standby may never be in sync.
async fn wait_keys_right(pair: &Pair) -> Result<()> {
    let right =
        eventually("the keys are repaired", PATIENCE, async || assert_right(&pair.standby).await);
    right.await.with_context(|| pair.syncer.log().unwrap_or_default())
}

/// Allows two more polls of the standby, which must find no further stray writes.
async fn assert_no_more_than(pair: &Pair, total: u32) -> Result<()> {
    tokio::time::sleep(Duration::from_millis(2_200)).await;
    let counted = pair.syncer.metric(COUNTER).await?;
    ensure!(counted == f64::from(total), "{}", pair.syncer.log()?);
    Ok(())
}

async fn stop(syncer: &mut Syncer) -> Result<()> {
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await.map(drop)
}

async fn write_strays(standby: &Cluster) -> Result<Client> {
    let mut client = standby.client().await?;
    client.put("app/changed", "stray-secret", None).await?;
    client.put("app/added\n", "stray-secret", None).await?;
    client.delete("app/deleted", None).await?;
    let lease = client.lease_grant(3600, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    client.put("app/leased", "right", Some(leased)).await?;
    Ok(client)
}

/// Returns the keys under `app/`, with their values and leases.
async fn app(cluster: &Cluster) -> Result<Vec<String>> {
    let prefix = etcd_client::GetOptions::new().with_prefix();
    let found = cluster.client().await?.get("app/", Some(prefix)).await?;
    let line = |kv: &etcd_client::KeyValue| {
        let key = kv.key().escape_ascii();
        let value = kv.value().escape_ascii();
        format!("{key} {value} {}", kv.lease())
    };
    Ok(found.kvs().iter().map(line).collect())
}

async fn assert_right(standby: &Cluster) -> Result<()> {
    let found = app(standby).await?;
    let right = KEYS.map(|key| format!("{key} right 0"));
    ensure!(found == right, "{found:?}");
    Ok(())
}

fn saved(file: &Path) -> Result<Vec<String>> {
    ensure!(std::fs::metadata(file)?.permissions().mode() & 0o777 == 0o600);
    let shown = |line: &str| {
        let record: Value = serde_json::from_str(line)?;
        let text = |field: &str| record[field].as_str();
        let words = [text("operation"), text("key")].map(Option::unwrap_or_default);
        let mut shown = words.join(" ");
        if let Some(value) = text("value_base64") {
            let value = base64::decode(value).context("not base64")?;
            shown += &format!(" {}", String::from_utf8(value)?);
        }
        Ok(shown + text("lease").map_or("", |_| " (leased)"))
    };
    std::fs::read_to_string(file)?.lines().map(shown).collect()
}

/// Reads and removes the last file of stray writes whose path is in a command's output.
fn saved_by_command(printed: &str) -> Result<Vec<String>> {
    let (before, _) = printed.rsplit_once(".jsonl").context(printed.to_owned())?;
    let (_, name) = before.rsplit_once(' ').context(printed.to_owned())?;
    let file = PathBuf::from(format!("{name}.jsonl"));
    let saved = saved(&file);
    std::fs::remove_file(file)?;
    saved
}

async fn compact_all(client: &mut Client) -> Result<()> {
    let (revision, _) = read_keys(client).await?;
    client.compact(revision, None).await?;
    Ok(())
}

/// Writes to `busy/` until the task is aborted.
fn keep_writing(mut client: Client) -> tokio::task::JoinHandle<Result<()>> {
    tokio::spawn(async move {
        for number in 0.. {
            let key = format!("busy/{}", number % 20);
            client.put(key, number.to_string(), None).await?;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    })
}

/// Runs on etcd 3.4.23, which sends a watch's progress notification too early. The correct values
/// come from the standby's MVCC history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_standby_is_repaired_before_and_after_a_restart() -> Result<()> {
    let mut pair = aligned(Version::V3_4).await?;
    write_strays(&pair.standby).await?;
    wait_repaired(&mut pair, 4).await?;
    ensure!(saved(&stray_file(&pair))? == SAVED);
    let log = pair.syncer.log()?;
    let metrics = pair.syncer.metrics().await?;
    ensure!(log.contains("app/added\\n"), "{log}");
    ensure!(!log.contains("stray-secret") && !metrics.contains("stray-secret"));

    // Replication overwrites one of these stray writes before the restarted instance can see it.
    stop(&mut pair.syncer).await?;
    let mut client = pair.standby.client().await?;
    client.put("app/changed", "overwritten", None).await?;
    client.delete("app/deleted", None).await?;
    let mut client = pair.primary.client().await?;
    let put = client.put("app/changed", "right", None).await?;
    let revision = put.header().context("a header")?.revision();
    client.compact(revision, None).await?;
    pair.syncer.respawn()?;
    wait_repaired(&mut pair, 2).await?;
    let later = ["put app/changed overwritten", "delete app/deleted"];
    let saved = saved(&stray_file(&pair))?;
    ensure!(saved == [&SAVED[..], &later].concat(), "{saved:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_standby_with_ordered_writes_and_auth_is_repaired() -> Result<()> {
    let secured = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let mut pair = in_sync(with_keys(secured).seeded().ordered().with_primary_endpoints()).await?;
    let client = pair.primary.client().await?;
    let writers = [(); 4].map(|()| keep_writing(client.clone()));
    let has_chains = |status: &Value| status["ordered_writes"]["proposed"].as_u64() > Some(0);
    let waiting = pair.syncer.wait_status("ordered writes", PATIENCE, has_chains);
    waiting.await?;
    write_strays(&pair.standby).await?;
    wait_keys_right(&pair).await?;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    wait_repaired(&mut pair, 4).await?;
    assert_no_more_than(&pair, 4).await?;
    ensure!(saved(&stray_file(&pair))? == SAVED);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_outside_the_scope_of_a_watch_are_not_stray() -> Result<()> {
    let args = ["--include-prefix=app/", "--revisions=any"];
    let mut pair = in_sync(with_keys(Version::V3_7).source(Source::Watch).args(args)).await?;
    let builder = Syncer::builder(&pair.primary, &pair.standby)?.source(Source::Watch);
    let builder = builder.stream("other").args(["--include-prefix=busy/"]);
    let (other, _) = Box::pin(attach_within(&pair.primary, builder, PATIENCE)).await?;
    let writer = keep_writing(pair.primary.client().await?);
    let mut client = write_strays(&pair.standby).await?;
    client.put("unrelated", "kept", None).await?;
    wait_keys_right(&pair).await?;
    assert_no_more_than(&pair, 4).await?;
    writer.abort();
    wait_repaired(&mut pair, 4).await?;
    ensure!(other.metric(COUNTER).await? == 0.0, "{}", other.log()?);
    ensure!(client.get("unrelated", None).await?.count() == 1);
    for syncer in [&pair.syncer, &other] {
        for id in ["comparing-all-keys", "audit-finished"] {
            ensure!(!syncer.has_logged(id)?, "{}", syncer.log()?);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_history_all_keys_are_compared() -> Result<()> {
    let args = ["--revisions=any", "--check-every=0s"];
    let mut pair = in_sync(with_keys(Version::V3_5).with_primary_endpoints().args(args)).await?;
    stop(&mut pair.syncer).await?;
    compact_all(&mut write_strays(&pair.standby).await?).await?;
    pair.syncer.respawn()?;
    wait_repaired(&mut pair, 4).await?;
    let mut saved = saved(&stray_file(&pair))?;
    let mut expected = SAVED;
    saved.sort();
    expected.sort_unstable();
    ensure!(saved == expected, "{saved:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsaved_stray_writes_are_not_repaired_and_block_a_switchover() -> Result<()> {
    let mut pair = aligned(Version::V3_5).await?;
    std::fs::create_dir(stray_file(&pair))?;
    write_strays(&pair.standby).await?;
    let written = app(&pair.standby).await?;
    let is_blocked = |status: &Value| status["not_in_sync_id"] == "stray-writes-not-saved";
    pair.syncer.wait_status("the writes cannot be saved", PATIENCE, is_blocked).await?;
    let response = pair.syncer.get("/insync").await?;
    ensure!(response.status == 503, "{response:?}");

    let (dry_run, real) =
        tokio::try_join!(pair.try_move("switch", &["--dry-run"]), pair.try_move("switch", &[]))?;
    for refused in [dry_run, real] {
        let printed = &refused.stderr;
        let lists_keys = printed.contains("4 keys (app/added\\n, app/changed");
        ensure!(!refused.is_success() && lists_keys, "{printed}");
    }
    pair.primary.client().await?.put("x", "", None).await?;
    ensure!(app(&pair.standby).await? == written);

    std::fs::remove_dir(stray_file(&pair))?;
    pair.run_move("switch", &["--accept-inexact-keys"]).await?;
    ensure!(saved(&stray_file(&pair))? == SAVED);
    pair.syncer.kill()?;
    assert_right(&pair.standby).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_rolls_back_if_a_late_repair_changes_the_order_of_keys() -> Result<()> {
    let mut pair = aligned(Version::V3_6).await?;
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    let switching = run_until_step("switch", &pair.standby, &args, "primary-frozen").await?;
    write_strays(&pair.standby).await?;
    switching.finish().await?.assert_error(1, "keys-inexact")?;
    pair.primary.client().await?.put("x", "", None).await?;
    pair.wait_in_sync().await?;
    ensure!(pair.standby.client().await?.get("x", None).await?.count() == 1);
    assert_right(&pair.standby).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_repairs_writes_just_before_the_fence() -> Result<()> {
    let pair = aligned(Version::V3_6).await?;
    let args = pair.move_args(&["--accept-inexact-keys"])?;
    let args = as_strs(&args);
    let switching = run_until_step("switch", &pair.standby, &args, "primary-frozen").await?;
    write_strays(&pair.standby).await?;
    let output = switching.finish().await?;
    output.assert_success()?;
    let printed = output.stderr;
    let repaired = printed.split_once("[stray-writes-repaired]");
    let (repaired, _) = repaired.with_context(|| printed.clone())?;
    ensure!(repaired.contains("4 keys"), "{printed}");
    ensure!(saved_by_command(repaired)? == SAVED);
    assert_right(&pair.standby).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_that_cannot_save_late_writes_unfreezes_the_primary() -> Result<()> {
    let pair = aligned(Version::V3_6).await?;
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    let missing = pair.syncer.data_dir().join("missing");
    let envs = [("TMPDIR", missing.as_os_str())];
    let step = "primary-frozen";
    let switching = run_until_step_with("switch", &pair.standby, &args, &envs, step).await?;
    write_strays(&pair.standby).await?;
    let written = app(&pair.standby).await?;
    let output = switching.finish().await?;
    let printed = &output.stderr;
    let lists_keys =
        printed.contains("NOT REPAIRED in 4 keys") && printed.contains("cannot be saved");
    ensure!(!output.is_success() && lists_keys, "{printed}");
    pair.primary.client().await?.put("x", "", None).await?;
    ensure!(app(&pair.standby).await? == written);
    Ok(())
}

/// Promotes a standby with stray writes after the primary and the instance are lost. Returns the
/// pair and the report.
async fn promote_with_strays(has_history: bool) -> Result<(Pair, Value)> {
    let mut pair = aligned(Version::V3_7).await?;
    pair.syncer.kill()?;
    pair.primary.kill(0)?;
    let mut client = write_strays(&pair.standby).await?;
    if !has_history {
        compact_all(&mut client).await?;
    }
    let forecast = report("promote", &pair.standby, &["--dry-run"]).await?;
    let caveats = forecast["caveats"].to_string();
    ensure!(caveats.contains("4 keys (app/added"), "{forecast}");

    let promoted = report("promote", &pair.standby, &["--yes"]).await?;
    ensure!(saved_by_command(&promoted["steps"].to_string())?.len() == 4);
    Ok((pair, promoted))
}

/// The text of the step with this identifier.
fn step<'a>(report: &'a Value, id: &str) -> Result<&'a str> {
    let mut steps = report["steps"].as_array().into_iter().flatten();
    let text = steps.find(|step| step["id"] == id).and_then(|step| step["what"].as_str());
    text.with_context(|| format!("no step {id}: {report}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promote_repairs_stray_writes_from_the_history() -> Result<()> {
    let (pair, promoted) = promote_with_strays(true).await?;
    ensure!(step(&promoted, "stray-writes-repaired")?.contains("4 keys"), "{promoted}");
    assert_right(&pair.standby).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promote_repairs_what_it_can_and_reports_the_rest() -> Result<()> {
    let (pair, promoted) = promote_with_strays(false).await?;
    let left = step(&promoted, "stray-writes-not-repaired")?;
    ensure!(left.contains("2 keys (app/changed, app/deleted)"), "{left}");
    let found = app(&pair.standby).await?;
    ensure!(found == ["app/changed stray-secret 0", "app/leased right 0"]);
    Ok(())
}

/// This happens behind a load balancer that has the standby as its backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_keeps_writing_does_not_block_a_failover() -> Result<()> {
    let mut pair = aligned(Version::V3_5).await?;
    pair.primary.kill(0)?;
    let writer = keep_writing(pair.standby.client().await?);
    let is_found = |status: &Value| status["stray_writes"]["total"].as_u64() > Some(0);
    pair.syncer.wait_status("a finding", PATIENCE, is_found).await?;
    let promoted = report("promote", &pair.standby, &["--yes"]).await?;
    writer.abort();
    let steps = promoted["steps"].to_string();
    ensure!(!saved_by_command(&steps)?.is_empty());
    step(&promoted, "stray-writes-kept").map(drop)
}
