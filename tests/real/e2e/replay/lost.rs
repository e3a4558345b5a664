//! Tests `replay` from the data directories of members that were killed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{keys, path, replay, replay_report};
use crate::harness::state_dump::{Dump, assert_same_state};
use crate::harness::{
    Cluster, Version, Workload, assert_same_keys_and_values, attach, on, read_keys,
    wait_same_keys_and_values,
};

/// Runs a workload, and kills the member in the middle of it.
async fn killed_under_load(primary: &mut Cluster, seed: u64) -> Result<()> {
    let work = Workload::new(seed).clients(4).operations(50_000).keys(200);
    let working = tokio::spawn(work.run_on(primary.client_endpoints()));
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    primary.kill(0)?;
    working.abort();
    let _ended = working.await;
    Ok(())
}

/// In a single-member cluster, every entry in the WAL counts as committed.
async fn killed(version: Version, snapshot_count: u64) -> Result<()> {
    let mut primary = Cluster::builder(version)
        .snapshot_count(snapshot_count)
        .start()
        .await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let by_log = Cluster::builder(Version::V3_7).start().await?;
    Workload::new(1).operations(300).run(&primary).await?;
    killed_under_load(&mut primary, 2).await?;
    let release = primary.binaries()?.version.clone();
    let directory = tempfile::tempdir()?;
    let (with_database, log_only) = (directory.path().join("a"), directory.path().join("b"));
    let data_dir = primary.data_dir(0)?;
    let report = replay_report(
        &standby,
        &[
            "--data-dir",
            path(data_dir)?,
            "--dump-state",
            path(&with_database)?,
            "--primary-version",
            &release,
        ],
    )
    .await?;
    println!("{version:?}: {report}");
    ensure!(report["undetermined"] == Value::Array(vec![]), "{report}");
    ensure!(report["installed_index"].as_u64() > Some(0), "{report}");

    // The WAL alone gives the same result, provided that it is complete.
    let whole = snapshot_count > 10_000;
    if whole {
        let wal = data_dir.join("member/wal");
        let args = [
            "--data-dir",
            path(&wal)?,
            "--dump-state",
            path(&log_only)?,
            "--primary-version",
            &release,
        ];
        let same = replay_report(&by_log, &args).await?;
        ensure!(same["to_index"] == report["to_index"], "{same}");
        ensure!(same["revision"] == report["revision"], "{same}");
        ensure!(same["installed_index"].is_null(), "{same}");
        // A second replay has nothing to do.
        let again = replay_report(&by_log, &args).await?;
        ensure!(again["from_index"] == report["to_index"], "{again}");
        ensure!(again["batches"] == 0, "{again}");
    }
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_state(&Dump::read(&with_database)?, &primary).await?;
    if whole {
        assert_same_keys_and_values(&primary, &by_log).await?;
        assert_same_state(&Dump::read(&log_only)?, &primary).await?;
    }
    Ok(())
}

/// The instance is killed, and the primary accepts more writes before it is lost. `replay` recovers
/// those from its data directory.
async fn drained(version: Version) -> Result<()> {
    let mut primary = Cluster::builder(version).start().await?;
    let standby = Cluster::builder(Version::V3_5).start().await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    Workload::new(3).operations(300).run(&primary).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(20)).await?;
    syncer.kill()?;
    killed_under_load(&mut primary, 4).await?;
    let release = primary.binaries()?.version.clone();
    let data_dir = path(primary.data_dir(0)?)?.to_owned();
    let args = ["--data-dir", &data_dir, "--primary-version", &release];
    let report = replay_report(&standby, &args).await?;
    let (from, to) = (&report["from_index"], &report["to_index"]);
    ensure!(
        from.as_u64() > Some(0) && from.as_u64() < to.as_u64(),
        "{report}"
    );
    ensure!(report["installed_index"].is_null(), "{report}");
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    // Replication resumes after the replayed entries.
    let client = primary.client().await?;
    client.kv_client().put("later", "", None).await?;
    syncer.respawn()?;
    let same = wait_same_keys_and_values(&primary, &standby, Duration::from_secs(30)).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    let (revision, _) = read_keys(&client).await?;
    syncer
        .wait_status("the last revision", Duration::from_secs(20), |status| {
            status["revision"]["primary"].as_i64() == Some(revision)
        })
        .await?;
    Ok(())
}

/// All members are killed right after a put is acknowledged. Any two data directories must contain
/// it.
async fn acknowledged(version: Version) -> Result<()> {
    let rounds = std::env::var("ETCD_SYNCER_TEST_LOSSES");
    let rounds: usize = rounds.ok().map_or(Ok(3), |rounds| rounds.parse())?;
    let mut primary = Cluster::builder(version).members(3).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let release = primary.binaries()?.version.clone();
    for round in 0..rounds {
        let key = format!("round/{round:03}");
        let client = primary.client().await?;
        client.kv_client().put(key.clone(), "", None).await?;
        for member in 0..3 {
            primary.kill((round + member) % 3)?;
        }
        let pair = [[0, 1], [1, 2], [2, 0]][round % 3];
        let (one, other) = (primary.data_dir(pair[0])?, primary.data_dir(pair[1])?);
        let args = [
            "--data-dir",
            path(one)?,
            "--data-dir",
            path(other)?,
            "--primary-version",
            &release,
        ];
        let report = replay_report(&standby, &args).await?;
        ensure!(report["undetermined"] == Value::Array(vec![]), "{report}");
        let held = keys(&standby).await?;
        ensure!(held.last() == Some(&key), "round {round}: {held:?}");
        ensure!(held.len() == round + 1, "round {round}: {held:?}");
        for member in 0..3 {
            primary.spawn(member)?;
        }
        primary.wait_ready().await?;
    }
    println!("{version:?}: {rounds} of {rounds}");
    assert_same_keys_and_values(&primary, &standby).await
}

/// Entries that only the leader has may never have been committed: `replay` lists and skips them.
async fn undetermined(version: Version) -> Result<()> {
    let mut primary = Cluster::builder(version).members(3).start().await?;
    let standby = Cluster::builder(Version::V3_7).start().await?;
    Workload::new(5).operations(100).run(&primary).await?;
    let leader = primary.leader().await?;
    let client = primary.client_of(leader).await?;
    for other in (0..3).filter(|member| *member != leader) {
        primary.kill(other)?;
    }
    for number in 0..3 {
        let mut kv = client.kv_client();
        let put = kv.put(format!("alone/{number}"), "a secret value", None);
        let response = tokio::time::timeout(Duration::from_millis(100), put).await;
        ensure!(!matches!(response, Ok(Ok(_))), "it was committed");
    }
    primary.kill(leader)?;
    let release = primary.binaries()?.version.clone();
    let dir = path(primary.data_dir(leader)?)?.to_owned();
    let args = ["--data-dir", &dir, "--primary-version", &release];
    let output = replay(&standby, &args).await?;
    ensure!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout)?;
    ensure!(!printed.contains("a secret value"), "{printed}");
    let report: Value = serde_json::from_str(&printed)?;
    let tail = &report["undetermined"][0];
    ensure!(tail["applied"] == false, "{report}");
    let listed = tail["entries"].as_array().context("no list")?;
    ensure!(
        tail["count"].as_u64() == Some(listed.len() as u64),
        "{tail}"
    );
    let (last, bound) = (listed.last().context("none")?, &report["to_index"]);
    ensure!(last["keys"] == serde_json::json!(["\"alone/2\""]), "{tail}");
    ensure!(last["kind"] == "put", "{tail}");
    let first = listed.first().context("none")?["index"].as_u64();
    ensure!(first == bound.as_u64().map(|bound| bound + 1), "{report}");
    let held = keys(&standby).await?;
    ensure!(
        !held.iter().any(|key| key.starts_with("alone/")),
        "{held:?}"
    );

    let mut taking = args.to_vec();
    taking.push("--include-undetermined");
    let report = replay_report(&standby, &taking).await?;
    ensure!(report["undetermined"][0]["applied"] == true, "{report}");
    ensure!(report["to_index"] == last["index"], "{report}");
    let held = keys(&standby).await?;
    let alone = held.iter().filter(|key| key.starts_with("alone/"));
    ensure!(alone.count() == 3, "{held:?}");
    Ok(())
}

/// One version suffices: the tests in `offline` read the WAL of every etcd version.
const RELEASES: [Version; 1] = [Version::V3_6];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whole_wal_of_a_single_member_is_replayed() -> Result<()> {
    on(&RELEASES, async |version| killed(version, 1_000_000).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_log_is_replayed_on_top_of_the_database() -> Result<()> {
    on(&RELEASES, async |version| killed(version, 50).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_recovers_the_writes_of_a_dead_primary() -> Result<()> {
    on(&RELEASES, drained).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_data_directories_contain_every_acknowledged_write() -> Result<()> {
    on(&RELEASES, acknowledged).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn possibly_uncommitted_entries_are_listed_and_skipped() -> Result<()> {
    on(&RELEASES, undetermined).await
}
