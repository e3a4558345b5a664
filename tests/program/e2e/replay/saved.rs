//! Tests `replay` of a snapshot from `etcdctl snapshot save`, alone and with a later WAL.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, Version, Workload, assert_same_keys_and_values, on};

use super::{assert_replay_refused, path, replay_report, with_two_standbys};

pub(in crate::e2e) async fn saved(version: Version, standbys: [Version; 2]) -> Result<()> {
    let (mut primary, standby, other) = with_two_standbys(version, standbys).await?;
    Workload::new(6).operations(300).run(&primary).await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("saved.db");
    let file = path(&file)?;
    let full_version = primary.binaries()?.version.clone();
    primary.etcdctl(&["snapshot", "save", file]).await?;
    let cluster = format!("{:x}", primary.cluster_id().await?);

    let alone = ["--snapshot", file, "--primary-version", &full_version];
    // A scratch cluster needs no cluster id, but no log can continue it.
    let scratch = Cluster::builder(standbys[0]).start().await?;
    for _ in 0..2 {
        replay_report(&scratch, &alone).await?;
        assert_same_keys_and_values(&primary, &scratch).await?;
    }
    if version != Version::V3_4 {
        // No WAL is passed, so the replay stops at the snapshot's index.
        let with_id = [&alone[..], &["--primary-cluster-id", &cluster]].concat();
        let report = replay_report(&standby, &with_id).await?;
        ensure!(report["to_index"] == report["installed_index"], "{report}");
        assert_same_keys_and_values(&primary, &standby).await?;
        let again = replay_report(&standby, &with_id).await?;
        ensure!(again["from_index"] == report["to_index"], "{again}");
    }
    Workload::new(7).operations(300).run(&primary).await?;
    primary.kill(0)?;
    let wal = path(primary.data_dir(0)?)?.to_owned();
    let with_wal = [&alone[..], &["--wal", &wal]].concat();
    for standby in [&standby, &other] {
        let report = replay_report(standby, &with_wal).await?;
        let index = report["to_index"].as_u64().context("no index")?;
        ensure!(report["installed_index"].as_u64() < Some(index), "{report}");
    }
    let error = (15, "checkpoint-of-another-primary");
    assert_replay_refused(&scratch, &with_wal, error, &["without a cluster ID"]).await?;
    let error = (64, "cluster-id-unknown");
    assert_replay_refused(&standby, &alone, error, &["--primary-cluster-id", "--wal"]).await?;
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_keys_and_values(&primary, &other).await
}

#[tokio::test]
async fn a_snapshot_and_the_following_log_are_replayed() -> Result<()> {
    on(&[Version::V3_7], async |version| {
        Box::pin(saved(version, [Version::V3_6, Version::V3_7])).await
    })
    .await
}
