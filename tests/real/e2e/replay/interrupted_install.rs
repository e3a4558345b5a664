//! Tests `replay` for a primary that is lost while its snapshot is being installed in the standby.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Txn, TxnOp};
use etcd_syncer::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer::pipeline::reserved;

use super::{assert_replay_refused, keys, path, replay_report};
use crate::harness::state_dump::{Dump, assert_same_state};
use crate::harness::{
    Cluster, STREAM, Syncer, Version, Workload, assert_same_keys_and_values, binary, eventually,
    on, wait_same_keys_and_values,
};

/// Enough keys that writing them one by one leaves time to interrupt the installation.
const KEYS: usize = 3_000;
const SOON: Duration = Duration::from_secs(30);

async fn checkpoint(standby: &Cluster) -> Result<Option<Checkpoint>> {
    let key = reserved::checkpoint_key(STREAM);
    let mut kv = standby.client().await?.kv_client();
    let found = kv.get(key.as_ref(), None).await?;
    let found = found.kvs().first();
    Ok(found
        .map(|found| Checkpoint::decode(found.value()))
        .transpose()?)
}

async fn is_between(standby: &Cluster) -> Result<bool> {
    let found = checkpoint(standby).await?;
    Ok(found.is_some_and(|found| found.phase != Phase::Streaming))
}

/// Kills the instance soon after it has started to install a snapshot.
async fn killed_half_way(syncer: &mut Syncer, standby: &Cluster) -> Result<()> {
    let started = eventually("some of the keys", SOON, async || {
        let held = keys(standby).await?;
        ensure!(held.len() > KEYS / 10, "{} yet", held.len());
        Ok(())
    });
    let started = started.await;
    started.with_context(|| syncer.log().unwrap_or_default())?;
    syncer.kill()?;
    ensure!(is_between(standby).await?, "it was done too soon");
    Ok(())
}

async fn halfway(version: Version) -> Result<()> {
    let mut primary = Cluster::builder(version)
        .snapshot_count(100)
        .catch_up_entries(100)
        .start()
        .await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let dump = path(&dump)?.to_owned();
    Workload::new(31).operations(500).run(&primary).await?;
    let mut kv = primary.client().await?.kv_client();
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100)
            .map(|number| TxnOp::put(format!("many/{number:05}"), number.to_string(), None));
        kv.txn(Txn::new().and_then(puts.collect::<Vec<_>>()))
            .await?;
    }
    Workload::new(32).operations(500).run(&primary).await?;
    // The tiny batch limit forces one transaction per key.
    let builder = Syncer::builder(&primary, &standby)?;
    let builder = builder.args(["--batch-bytes-max", "20"]);
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    killed_half_way(&mut syncer, &standby).await?;
    primary.stop(0).await?;
    let release = primary.binaries()?.version.clone();
    let data_dir = path(primary.data_dir(0)?)?.to_owned();
    let args = ["--data-dir", &data_dir, "--primary-version", &release];

    // The WAL alone cannot finish the installation: it does not contain the earlier keys.
    let wal = format!("{data_dir}/member/wal");
    let alone = ["--data-dir", &wal, "--primary-version", &release];
    let words = ["installation did not finish", "--data-dir"];
    assert_replay_refused(&standby, &alone, 16, &words).await?;
    let early = [&args[..], &["--until-index", "1"]].concat();
    assert_replay_refused(
        &standby,
        &early,
        16,
        &["installation did not finish", "--until-index"],
    )
    .await?;

    let with_dump = [&args[..], &["--dump-state", &dump]].concat();
    let report = replay_report(&standby, &with_dump).await?;
    ensure!(report["installed_index"].as_u64() > Some(0), "{report}");
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_state(&Dump::read(dump.as_ref())?, &primary).await?;

    // Replication resumes from the raft log, after the replayed entries.
    syncer.respawn()?;
    let client = primary.client().await?;
    client.kv_client().put("later", "", None).await?;
    let same = wait_same_keys_and_values(&primary, &standby, SOON).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    syncer.kill()?;
    primary.stop(0).await?;

    // After `resync`, a replay makes the standby equal to the primary, whatever keys it contains.
    let mut theirs = standby.client().await?;
    for key in keys(&standby).await?.into_iter().step_by(3) {
        theirs.delete(key, None).await?;
    }
    theirs.put("not/of/the/primary", "", None).await?;
    let mut resync = Command::new(binary());
    resync.args(["resync", "--stream", STREAM, "--standby-endpoints"]);
    let done = resync.arg(standby.endpoints()).output()?;
    ensure!(done.status.success(), "{done:?}");
    let words = ["installation did not finish", "--data-dir"];
    assert_replay_refused(&standby, &alone, 16, &words).await?;
    replay_report(&standby, &with_dump).await?;
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_state(&Dump::read(dump.as_ref())?, &primary).await
}

#[tokio::test]
async fn replay_completes_an_interrupted_snapshot_installation() -> Result<()> {
    on(&[Version::V3_5], halfway).await
}
