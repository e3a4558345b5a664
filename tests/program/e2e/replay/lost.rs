//! Tests `replay` from the data directories of members that were killed.

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_harness::state_dump::{Dump, assert_same_state};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Version, Workload, assert_same_keys_and_values, clusters, eventually,
    kill_with_uncommitted_puts, on, read_keys, wait_same_keys_and_values,
};
use serde_json::Value;

use super::{keys, path, replay, replay_report, with_two_standbys};

/// Runs a workload, and kills the member in the middle of it.
async fn killed_under_load(primary: &mut Cluster, seed: u64) -> Result<()> {
    let mut client = primary.client().await?;
    let mut revision = async || {
        let response = client.get("any", None).await?;
        anyhow::Ok(response.header().context("no header")?.revision())
    };
    let target = revision().await? + 500;
    let workload = Workload::new(seed).clients(4).operations(usize::MAX);
    let writing = workload.run_on(primary.client_endpoints());
    let progress = eventually("the workload is under way", PATIENCE, async || {
        ensure!(revision().await? >= target);
        Ok(())
    });
    let killing = async {
        progress.await?;
        primary.kill(0)
    };
    tokio::select! {
        result = killing => result,
        result = writing => bail!("the workload ended: {result:?}"),
    }
}

/// In a single-member cluster, every entry in the WAL counts as committed.
async fn killed(version: Version, snapshot_count: u64) -> Result<()> {
    let primary = Cluster::builder(version).snapshot_count(snapshot_count);
    let (mut primary, standby, by_log) =
        with_two_standbys(primary, [Version::V3_6, Version::V3_7]).await?;
    Workload::new(1).operations(300).run(&primary).await?;
    // Requesting a snapshot makes etcd commit its database to disk.
    primary.client().await?.snapshot().await?.message().await?;
    killed_under_load(&mut primary, 2).await?;
    let full_version = primary.binaries()?.version.clone();
    let directory = tempfile::tempdir()?;
    let with_database = directory.path().join("a");
    let log_only = directory.path().join("b");
    let data_dir = primary.data_dir(0)?;
    let report = replay_report(
        &standby,
        &[
            "--data-dir",
            path(data_dir)?,
            "--dump-state",
            path(&with_database)?,
            "--primary-version",
            &full_version,
        ],
    )
    .await?;
    println!("{version:?}: {report}");
    ensure!(report["undetermined"] == Value::Array(vec![]), "{report}");
    ensure!(report["installed_index"].as_u64() > Some(0), "{report}");

    // The WAL alone gives the same result, provided that it is complete.
    let is_complete = snapshot_count > 10_000;
    if is_complete {
        let wal = data_dir.join("member/wal");
        let args = [
            "--data-dir",
            path(&wal)?,
            "--dump-state",
            path(&log_only)?,
            "--primary-version",
            &full_version,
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
    if is_complete {
        assert_same_keys_and_values(&primary, &by_log).await?;
        assert_same_state(&Dump::read(&log_only)?, &primary).await?;
    }
    Ok(())
}

/// The instance is killed, and the primary accepts more writes before it is lost. `replay` recovers
/// those from its data directory.
async fn drained(version: Version) -> Result<()> {
    let Pair { mut syncer, mut primary, standby } = Pair::start(version, Version::V3_5).await?;
    Workload::new(3).operations(300).run(&primary).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    syncer.kill()?;
    killed_under_load(&mut primary, 4).await?;
    let full_version = primary.binaries()?.version.clone();
    let data_dir = path(primary.data_dir(0)?)?.to_owned();
    let args = ["--data-dir", &data_dir, "--primary-version", &full_version];
    let report = replay_report(&standby, &args).await?;
    let from = &report["from_index"];
    let to = &report["to_index"];
    ensure!(from.as_u64() > Some(0) && from.as_u64() < to.as_u64(), "{report}");
    ensure!(report["installed_index"].is_null(), "{report}");
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    // Replication resumes after the replayed entries.
    let client = primary.client().await?;
    client.kv_client().put("later", "", None).await?;
    syncer.respawn()?;
    let same = wait_same_keys_and_values(&primary, &standby, PATIENCE).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    let (revision, _) = read_keys(&client).await?;
    syncer
        .wait_status("the last revision", PATIENCE, |status| {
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
    let (mut primary, standby) =
        clusters(Cluster::builder(version).members(3), Version::V3_6).await?;
    let full_version = primary.binaries()?.version.clone();
    for round in 0..rounds {
        let key = format!("round/{round:03}");
        let client = primary.client().await?;
        client.kv_client().put(key.clone(), "", None).await?;
        for member in 0..3 {
            primary.kill((round + member) % 3)?;
        }
        let pair = [[0, 1], [1, 2], [2, 0]][round % 3];
        let one = primary.data_dir(pair[0])?;
        let other = primary.data_dir(pair[1])?;
        let args = [
            "--data-dir",
            path(one)?,
            "--data-dir",
            path(other)?,
            "--primary-version",
            &full_version,
        ];
        let report = replay_report(&standby, &args).await?;
        ensure!(report["undetermined"] == Value::Array(vec![]), "{report}");
        let replayed = keys(&standby).await?;
        ensure!(replayed.last() == Some(&key), "round {round}: {replayed:?}");
        ensure!(replayed.len() == round + 1, "round {round}: {replayed:?}");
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
    let (mut primary, standby) =
        clusters(Cluster::builder(version).members(3), Version::V3_7).await?;
    Workload::new(5).operations(100).run(&primary).await?;
    let alone = ["alone/0", "alone/1", "alone/2"];
    let leader = kill_with_uncommitted_puts(&mut primary, &alone, "a secret value").await?;
    let full_version = primary.binaries()?.version.clone();
    let dir = path(primary.data_dir(leader)?)?.to_owned();
    let args = ["--data-dir", &dir, "--primary-version", &full_version];
    let output = replay(&standby, &args).await?;
    output.assert_success()?;
    let printed = output.stdout;
    ensure!(!printed.contains("a secret value"), "{printed}");
    let report: Value = serde_json::from_str(&printed)?;
    let tail = &report["undetermined"][0];
    ensure!(tail["applied"] == false, "{report}");
    let listed = tail["entries"].as_array().context("no list")?;
    ensure!(tail["count"].as_u64() == Some(listed.len() as u64), "{tail}");
    let last = listed.last().context("no entry")?;
    let bound = &report["to_index"];
    ensure!(last["keys"] == serde_json::json!(["\"alone/2\""]), "{tail}");
    ensure!(last["kind"] == "put", "{tail}");
    let first = listed.first().context("no entry")?["index"].as_u64();
    ensure!(first == bound.as_u64().map(|bound| bound + 1), "{report}");
    let replayed = keys(&standby).await?;
    ensure!(!replayed.iter().any(|key| key.starts_with("alone/")), "{replayed:?}");

    let mut including = args.to_vec();
    including.push("--include-undetermined");
    let report = replay_report(&standby, &including).await?;
    ensure!(report["undetermined"][0]["applied"] == true, "{report}");
    ensure!(report["to_index"] == last["index"], "{report}");
    let replayed = keys(&standby).await?;
    let alone = replayed.iter().filter(|key| key.starts_with("alone/"));
    ensure!(alone.count() == 3, "{replayed:?}");
    Ok(())
}

/// One version suffices: the tests in `offline` read the WAL of every etcd version.
const VERSIONS: [Version; 1] = [Version::V3_6];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whole_wal_of_a_single_member_is_replayed() -> Result<()> {
    on(&VERSIONS, async |version| Box::pin(killed(version, 1_000_000)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_log_is_replayed_on_top_of_the_database() -> Result<()> {
    on(&VERSIONS, async |version| Box::pin(killed(version, 50)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_recovers_the_writes_of_a_dead_primary() -> Result<()> {
    on(&VERSIONS, drained).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_data_directories_contain_every_acknowledged_write() -> Result<()> {
    on(&VERSIONS, acknowledged).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn possibly_uncommitted_entries_are_listed_and_skipped() -> Result<()> {
    on(&VERSIONS, undetermined).await
}
