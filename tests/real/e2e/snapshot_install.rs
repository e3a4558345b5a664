//! Tests snapshot installation: when attaching to a primary that has compacted its raft log, after
//! a long outage, after damage to the ledger, and after `resync`.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::GetOptions;
use tokio::task::JoinSet;

use crate::harness::state_dump::{Dump, assert_same_state};
use crate::harness::{
    Cluster, Syncer, Version, Workload, assert_same_keys_and_values, assert_same_leases, attach,
    binary, cases, wait_same_keys_and_values,
};

/// Waits until the clusters are equal, stops the instance, and compares its dumped state with the
/// primary.
async fn settle(
    primary: &Cluster,
    standby: &Cluster,
    syncer: &mut Syncer,
    dump: &str,
) -> Result<()> {
    let same = wait_same_keys_and_values(primary, standby, Duration::from_secs(60)).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    let (revision, _) = crate::harness::read_keys(&primary.client().await?).await?;
    syncer
        .wait_status("the last revision", Duration::from_secs(20), |status| {
            status["revision"]["primary"].as_i64() == Some(revision)
        })
        .await?;
    syncer.terminate()?;
    let code = syncer.wait_exit(Duration::from_secs(15)).await?;
    ensure!(code == Some(0), "{code:?}: {}", syncer.log()?);
    assert_same_keys_and_values(primary, standby).await?;
    assert_same_leases(primary, standby).await?;
    assert_same_state(&Dump::read(dump.as_ref())?, primary).await
}

/// Writes more than the 5,000 entries that etcd 3.4 retains.
async fn fill_log(primary: &Cluster) -> Result<()> {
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

async fn attached_late(from: Version, to: Version, seed: u64) -> Result<()> {
    println!("{from:?} -> {to:?}: seed {seed}");
    let primary = Cluster::builder(from).members(3).snapshot_count(100);
    // etcd 3.4 always retains 5,000 entries, regardless of its flags.
    let keeps_many = from == Version::V3_4;
    let mut primary = if keeps_many {
        primary.start().await?
    } else {
        primary.catch_up_entries(100).start().await?
    };
    let standby = Cluster::builder(to).start().await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let file = dump.to_str().context("a path")?;
    let before = Workload::new(seed).clients(8).operations(1_500).keys(300);
    before.run(&primary).await?;
    if keeps_many {
        fill_log(&primary).await?;
    }
    let during = Workload::new(seed + 1)
        .clients(4)
        .operations(1_000)
        .keys(300);
    let working = tokio::spawn(during.run_on(primary.client_endpoints()));
    let args = ["--dump-state", file, "--history", "keep"];
    let mut syncer = attach(&primary, &standby, &args).await?;
    working.await??;
    settle(&primary, &standby, &mut syncer, file).await?;
    ensure!(syncer.installations()?.len() == 1, "{}", syncer.log()?);

    // Keep the instance down until the log is compacted. Move the leadership first: a leader does
    // not compact its log for 30 s after sending a snapshot.
    let (leader, size) = (primary.leader().await?, primary.size());
    primary.move_leader((leader + 1) % size).await?;
    let away = Workload::new(seed + 2)
        .clients(8)
        .operations(1_500)
        .keys(400);
    away.run(&primary).await?;
    syncer.respawn()?;
    settle(&primary, &standby, &mut syncer, file).await?;
    let expected = if keeps_many { 1 } else { 2 };
    ensure!(
        syncer.installations()?.len() == expected,
        "{}",
        syncer.log()?
    );
    Ok(())
}

/// A ledger with a missing or damaged record is not trusted: the installation compares the snapshot
/// with the standby's keys instead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_ledger_is_replaced() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_6)
        .snapshot_count(100)
        .catch_up_entries(100)
        .start()
        .await?;
    let standby = Cluster::builder(Version::V3_5).start().await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let file = dump.to_str().context("a path")?;
    let work = Workload::new(1).clients(4).operations(1_000).keys(200);
    work.run(&primary).await?;
    let mut syncer = attach(&primary, &standby, &["--dump-state", file]).await?;
    settle(&primary, &standby, &mut syncer, file).await?;

    let mut client = standby.client().await?;
    let prefix = "-etcd-syncer-meta-/test/ledger/journal/";
    let journals = client
        .get(prefix, Some(GetOptions::new().with_prefix()))
        .await?;
    let journal = journals.kvs().first().context("a journal")?;
    let mut damaged = journal.value().to_vec();
    *damaged.last_mut().context("a record")? ^= 1;
    client.put(journal.key(), damaged, None).await?;
    // The installation must also remove a key that another client wrote meanwhile.
    client.put("not of the primary", "", None).await?;
    syncer.respawn()?;
    syncer
        .wait_status(
            "the need of a snapshot",
            Duration::from_secs(10),
            |status| status["phase"] == "installing",
        )
        .await?;
    // A leader sends no snapshot to a learner that it considers up to date. A new leader starts
    // without that knowledge.
    primary.kill(0)?;
    primary.restart(0).await?;
    let work = Workload::new(2).clients(4).operations(600).keys(200);
    work.run(&primary).await?;
    settle(&primary, &standby, &mut syncer, file).await?;
    let log = syncer.log()?;
    let key = String::from_utf8(journal.key().to_vec())?;
    for words in [
        "the ledger is damaged",
        key.as_str(),
        "the record is damaged",
    ] {
        ensure!(log.contains(words), "no {words:?} in {log}");
    }
    ensure!(!log.contains("same_value=0 value_bytes=0"), "{log}");
    syncer.respawn()?;
    settle(&primary, &standby, &mut syncer, file).await
}

/// A primary that still has its whole raft log sends no snapshot, so the resync applies the log
/// from its first entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_applies_the_whole_log_if_it_is_not_compacted() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_5).start().await?;
    let standby = Cluster::builder(Version::V3_7).start().await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let file = dump.to_str().context("a path")?;
    let work = Workload::new(3).clients(4).operations(500).keys(100);
    work.run(&primary).await?;
    let mut syncer = attach(&primary, &standby, &["--dump-state", file]).await?;
    wait_same_keys_and_values(&primary, &standby, Duration::from_secs(20)).await?;
    let mut client = standby.client().await?;
    client.put("not of the primary", "", None).await?;

    let endpoints = standby.endpoints();
    let mut resync = Command::new(binary());
    resync.args(["resync", "--standby-endpoints", &endpoints, "--stream"]);
    let output = resync.arg("test").output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{output:?}");
    ensure!(printed.contains("was at index"), "{printed}");
    primary.client().await?.put("late", "", None).await?;
    let code = syncer.wait_exit(Duration::from_secs(15)).await?;
    ensure!(code == Some(18), "{code:?}: {}", syncer.log()?);

    syncer.respawn()?;
    syncer
        .wait_status(
            "the need of a snapshot",
            Duration::from_secs(10),
            |status| status["phase"] == "installing",
        )
        .await?;
    syncer.terminate()?;
    syncer.wait_exit(Duration::from_secs(15)).await?;
    let members = primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    primary
        .remove_member(learner.context("a learner")?.id())
        .await?;
    primary.add_learner(&syncer.peer_url()).await?;
    syncer.respawn()?;
    settle(&primary, &standby, &mut syncer, file).await?;
    let log = syncer.log()?;
    ensure!(log.contains("its log from the first entry"), "{log}");

    let output = resync
        .arg("--standby-timeout=1s")
        .arg("--stream=none")
        .output()?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(64),
        "twice the stream: {output:?}, {printed}"
    );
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
