//! Tests `replay` for a primary that is lost while its snapshot is being installed in the standby.

use anyhow::{Context, Result, ensure};
use etcd_client::{Txn, TxnOp};
use etcd_syncer_harness::state_dump::{Dump, assert_same_state};
use etcd_syncer_harness::{
    Cluster, Link, PATIENCE, STREAM, Syncer, Version, Workload, assert_same_keys_and_values,
    clusters, on, run_resync, wait_same_keys_and_values,
};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;

use super::{assert_replay_refused, keys, path, replay_report};
use crate::e2e::replication::snapshot_install::fill_log;

const KEYS: usize = 2_000;
const VALUE_BYTES: usize = 1_000;

async fn checkpoint(standby: &Cluster) -> Result<Option<Checkpoint>> {
    let key = reserved::checkpoint_key(STREAM);
    let mut kv = standby.client().await?.kv_client();
    let found = kv.get(key.as_ref(), None).await?;
    let found = found.kvs().first();
    Ok(found.map(|found| Checkpoint::decode(found.value())).transpose()?)
}

async fn interrupted(version: Version) -> Result<()> {
    let mut primary = Cluster::builder(version).snapshot_count(100);
    if version != Version::V3_4 {
        primary = primary.catch_up_entries(100);
    }
    let (mut primary, standby) = clusters(primary, Version::V3_6).await?;
    if version == Version::V3_4 {
        fill_log(&primary).await?;
    }
    let directory = tempfile::tempdir()?;
    let dump = directory.path().join("state");
    let dump = path(&dump)?.to_owned();
    Workload::new(31).operations(200).run(&primary).await?;
    let mut kv = primary.client().await?.kv_client();
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|number| {
            TxnOp::put(format!("many/{number:05}"), format!("{number:VALUE_BYTES$}"), None)
        });
        kv.txn(Txn::new().and_then(puts.collect::<Vec<_>>())).await?;
    }
    Workload::new(32).operations(300).run(&primary).await?;
    // The link holds the installation halfway, and the small batches are applied up to there.
    let link = Link::to(&standby.endpoints()).await?;
    link.pause_after(KEYS * VALUE_BYTES / 2);
    let builder = Syncer::builder(&primary, &standby)?.standby_endpoints(vec![link.url.clone()]);
    let builder = builder.args(["--batch-bytes-max=20000"]);
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    let paused = link.wait_paused().await;
    paused.with_context(|| syncer.log().unwrap_or_default())?;
    syncer.kill()?;
    let phase = checkpoint(&standby).await?.context("no checkpoint")?.phase;
    ensure!(phase != Phase::Streaming, "the installation has finished");
    let written = keys(&standby).await?.len();
    ensure!((1..KEYS).contains(&written), "{written} keys");
    primary.stop(0).await?;
    let full_version = primary.binaries()?.version.clone();
    let data_dir = path(primary.data_dir(0)?)?.to_owned();
    let args = ["--data-dir", &data_dir, "--primary-version", &full_version];

    // The WAL alone cannot finish the installation: it does not contain the earlier keys.
    let wal = format!("{data_dir}/member/wal");
    let alone = ["--data-dir", &wal, "--primary-version", &full_version];
    let unfinished = (16, "installation-unfinished");
    assert_replay_refused(&standby, &alone, unfinished, &["--data-dir"]).await?;
    let early = [&args[..], &["--until-index", "1"]].concat();
    assert_replay_refused(&standby, &early, unfinished, &["--until-index"]).await?;

    let with_dump = [&args[..], &["--dump-state", &dump]].concat();
    let report = replay_report(&standby, &with_dump).await?;
    ensure!(report["installed_index"].as_u64() > Some(0), "{report}");
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_state(&Dump::read(dump.as_ref())?, &primary).await?;

    // Replication resumes from the raft log, after the replayed entries.
    link.resume();
    syncer.respawn()?;
    let client = primary.client().await?;
    client.kv_client().put("later", "", None).await?;
    let same = wait_same_keys_and_values(&primary, &standby, PATIENCE).await;
    same.with_context(|| syncer.log().unwrap_or_default())?;
    syncer.kill()?;
    primary.stop(0).await?;

    // After `resync`, a replay makes the standby equal to the primary, whatever keys it contains.
    let mut standby_client = standby.client().await?;
    for key in keys(&standby).await?.into_iter().step_by(3) {
        standby_client.delete(key, None).await?;
    }
    standby_client.put("not/of/the/primary", "", None).await?;
    run_resync(&standby).await?.assert_success()?;
    assert_replay_refused(&standby, &alone, unfinished, &["--data-dir"]).await?;
    replay_report(&standby, &with_dump).await?;
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_state(&Dump::read(dump.as_ref())?, &primary).await
}

#[tokio::test]
async fn replay_completes_an_interrupted_snapshot_installation() -> Result<()> {
    on(&[Version::V3_5], interrupted).await
}
