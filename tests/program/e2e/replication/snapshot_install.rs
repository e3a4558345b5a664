//! Tests snapshot installation: when attaching to a primary that has compacted its raft log, after
//! a long outage, after damage to the ledger, and after `resync`.

use anyhow::{Context, Result, ensure};
use etcd_client::GetOptions;
use etcd_syncer_harness::state_dump::{Dump, assert_same_state};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Syncer, Version, Workload, assert_same_keys_and_values,
    assert_same_leases, assert_wording, attach, cases, clusters, command, read_keys, run_resync,
    wait_phase, wait_same_keys_and_values,
};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::e2e::faults::voter::learner_id;

/// Sends SIGTERM, and requires a clean exit.
pub(crate) async fn stop(syncer: &mut Syncer) -> Result<()> {
    syncer.terminate()?;
    let code = syncer.wait_exit(PATIENCE).await?;
    ensure!(code == Some(0), "{code:?}: {}", syncer.log()?);
    Ok(())
}

/// Waits until the clusters are equal, stops the instance, and compares the state that it wrote to
/// `dump` with the primary.
pub(crate) async fn stop_and_compare(pair: &mut Pair, dump: &str) -> Result<()> {
    pair.wait_same().await?;
    let (revision, _) = read_keys(&pair.primary.client().await?).await?;
    let has_revision = |status: &Value| status["revision"]["primary"] == revision;
    pair.syncer.wait_status("the last revision", PATIENCE, has_revision).await?;
    stop(&mut pair.syncer).await?;
    assert_same_keys_and_values(&pair.primary, &pair.standby).await?;
    assert_same_leases(&pair.primary, &pair.standby).await?;
    assert_same_state(&Dump::read(dump.as_ref())?, &pair.primary).await
}

/// Writes more than the 5,000 entries that etcd 3.4 retains.
pub(crate) async fn fill_log(primary: &Cluster) -> Result<()> {
    let mut writers = JoinSet::new();
    for writer in 0..50 {
        let client = primary.client().await?;
        writers.spawn(async move {
            let mut kv = client.kv_client();
            for _ in 0..120 {
                kv.put(format!("fill/{writer}"), "", None).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = writers.join_next().await {
        done??;
    }
    Ok(())
}

pub(crate) async fn attached_late(from: Version, to: Version, seed: u64) -> Result<()> {
    println!("{from:?} -> {to:?}: seed {seed}");
    let primary = Cluster::builder(from).members(3).snapshot_count(100);
    // etcd 3.4 always retains 5,000 entries, regardless of its flags.
    let keeps_many = from == Version::V3_4;
    let primary = if keeps_many { primary } else { primary.catch_up_entries(100) };
    let (primary, standby) = clusters(primary, to).await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let file = dump.to_str().context("a path")?;
    let before = Workload::new(seed).clients(8).operations(800).keys(300);
    before.run(&primary).await?;
    if keeps_many {
        fill_log(&primary).await?;
    }
    let during = Workload::new(seed + 1).clients(4).operations(1_000).keys(300);
    let working = tokio::spawn(during.run_on(primary.client_endpoints()));
    let args = ["--dump-state", file, "--history", "keep"];
    let syncer = attach(&primary, &standby, &args).await?;
    let mut pair = Pair { syncer, primary, standby };
    working.await??;
    stop_and_compare(&mut pair, file).await?;
    ensure!(pair.syncer.installations()?.len() == 1, "{}", pair.syncer.log()?);

    // Keep the instance down until the log is compacted. Move the leadership first: a leader does
    // not compact its log for 30 s after sending a snapshot.
    let leader = pair.primary.leader().await?;
    let size = pair.primary.size();
    pair.primary.move_leader((leader + 1) % size).await?;
    let away = Workload::new(seed + 2).clients(8).operations(800).keys(400);
    away.run(&pair.primary).await?;
    pair.syncer.respawn()?;
    stop_and_compare(&mut pair, file).await?;
    let expected = if keeps_many { 1 } else { 2 };
    ensure!(pair.syncer.installations()?.len() == expected, "{}", pair.syncer.log()?);
    Ok(())
}

/// A ledger with a missing or damaged record is not trusted: the installation compares the snapshot
/// with the standby's keys instead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_ledger_is_replaced() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(100);
    let (primary, standby) = clusters(primary.catch_up_entries(100), Version::V3_5).await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let file = dump.to_str().context("a path")?;
    let work = Workload::new(1).clients(4).operations(1_000).keys(200);
    work.run(&primary).await?;
    let syncer = attach(&primary, &standby, &["--dump-state", file]).await?;
    let mut pair = Pair { syncer, primary, standby };
    stop_and_compare(&mut pair, file).await?;

    let mut client = pair.standby.client().await?;
    let prefix = "-etcd-syncer-meta-/test/ledger/journal/";
    let journals = client.get(prefix, Some(GetOptions::new().with_prefix())).await?;
    let journal = journals.kvs().first().context("a journal")?;
    let mut damaged = journal.value().to_vec();
    *damaged.last_mut().context("a record")? ^= 1;
    client.put(journal.key(), damaged, None).await?;
    // The installation must also remove a key that another client wrote meanwhile.
    client.put("stray", "", None).await?;
    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "installing").await?;
    // A leader sends no snapshot to a learner that it considers up to date. A new leader starts
    // without that knowledge.
    pair.primary.kill(0)?;
    pair.primary.restart(0).await?;
    let work = Workload::new(2).clients(4).operations(600).keys(200);
    work.run(&pair.primary).await?;
    stop_and_compare(&mut pair, file).await?;
    let key = journal.key_str()?;
    let damage = pair.syncer.events("ledger-damaged")?;
    ensure!(damage.iter().any(|line| line.contains(key)), "{}", pair.syncer.log()?);
    let log = pair.syncer.log()?;
    ensure!(!log.contains("same_value=0 value_bytes=0"), "{log}");
    pair.syncer.respawn()?;
    stop_and_compare(&mut pair, file).await
}

/// A primary that still has its whole raft log sends no snapshot, so the resync applies the log
/// from its first entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_applies_the_whole_log_if_it_is_not_compacted() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_5, Version::V3_7).await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let file = dump.to_str().context("a path")?;
    let work = Workload::new(3).clients(4).operations(500).keys(100);
    work.run(&primary).await?;
    let syncer = attach(&primary, &standby, &["--dump-state", file]).await?;
    let mut pair = Pair { syncer, primary, standby };
    wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await?;
    let mut client = pair.standby.client().await?;
    client.put("stray", "", None).await?;

    let output = run_resync(&pair.standby).await?;
    output.assert_success()?;
    // Line breaks depend on the lengths of the numbers.
    let printed = &output.stdout[output.stdout.find("Stream ").unwrap_or_default()..];
    assert_wording("resync-done", &Vec::from_iter(printed.split_whitespace()).join(" "));
    pair.primary.client().await?.put("late", "", None).await?;
    let code = pair.syncer.wait_exit(PATIENCE).await?;
    ensure!(code == Some(18), "{code:?}: {}", pair.syncer.log()?);

    pair.syncer.respawn()?;
    wait_phase(&mut pair.syncer, "installing").await?;
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    let learner = learner_id(&pair.primary).await?;
    pair.primary.remove_member(learner).await?;
    pair.primary.add_learner(&pair.syncer.peer_url()).await?;
    pair.syncer.respawn()?;
    stop_and_compare(&mut pair, file).await?;
    ensure!(pair.syncer.has_logged("log-from-first-entry")?, "{}", pair.syncer.log()?);

    let output = command("resync", &pair.standby, &["--stream=none"]).await?;
    ensure!(output.code == Some(64), "--stream is repeated: {output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_log_is_joined_by_a_snapshot() -> Result<()> {
    let pairs = [
        (Version::V3_4, Version::V3_5, 104),
        (Version::V3_5, Version::V3_6, 105),
        (Version::V3_6, Version::V3_7, 106),
        (Version::V3_7, Version::V3_4, 107),
    ];
    for (from, to, seed) in cases(&pairs) {
        Box::pin(attached_late(*from, *to, *seed)).await?;
    }
    Ok(())
}
