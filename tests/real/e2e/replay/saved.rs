//! Tests `replay` of a snapshot from `etcdctl snapshot save`, alone and with a later WAL.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{assert_replay_refused, path, replay_report};
use crate::harness::{Cluster, Version, Workload, assert_same_keys_and_values, on};

async fn saved(version: Version) -> Result<()> {
    let mut primary = Cluster::builder(version).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    Workload::new(6).operations(300).run(&primary).await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("saved.db");
    let (file, release) = (path(&file)?, primary.binaries()?.version.clone());
    let endpoint = primary.client_endpoints().remove(0);
    let mut etcdctl = Command::new(&primary.binaries()?.etcdctl);
    etcdctl.env("ETCDCTL_API", "3");
    etcdctl.args(["--endpoints", &endpoint, "snapshot", "save", file]);
    let done = etcdctl.output()?;
    ensure!(done.status.success(), "{done:?}");
    let cluster = format!("{:x}", primary.cluster_id().await?);

    let alone = ["--snapshot", file, "--primary-version", &release];
    assert_replay_refused(&standby, &alone, 64, &["--primary-cluster-id", "--wal"]).await?;
    if version != Version::V3_4 {
        // No WAL is passed, so the replay stops at the snapshot's index.
        let named = [&alone[..], &["--primary-cluster-id", &cluster]].concat();
        let report = replay_report(&standby, &named).await?;
        ensure!(report["to_index"] == report["installed_index"], "{report}");
        assert_same_keys_and_values(&primary, &standby).await?;
        let again = replay_report(&standby, &named).await?;
        ensure!(again["from_index"] == report["to_index"], "{again}");
    }
    Workload::new(7).operations(300).run(&primary).await?;
    primary.kill(0)?;
    let wal = path(primary.data_dir(0)?)?.to_owned();
    let behind = [&alone[..], &["--wal", &wal]].concat();
    let other = Cluster::builder(Version::V3_7).start().await?;
    for standby in [&standby, &other] {
        let report = replay_report(standby, &behind).await?;
        let index = report["to_index"].as_u64().context("an index")?;
        ensure!(report["installed_index"].as_u64() < Some(index), "{report}");
    }
    primary.restart(0).await?;
    assert_same_keys_and_values(&primary, &standby).await?;
    assert_same_keys_and_values(&primary, &other).await
}

#[tokio::test]
async fn a_snapshot_and_the_following_log_are_replayed() -> Result<()> {
    on(&[Version::V3_7], saved).await
}
