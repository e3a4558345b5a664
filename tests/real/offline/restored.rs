//! Tests reading a WAL together with a saved snapshot, and a member restored from one, whose
//! earlier data exists only in its database.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_harness::{Capture as _, Cluster, Version, Workload, on};
use etcd_syncer_source::files::offline::{MemberDir, Recovery, ResumeError};
use serde_json::Value;

use super::dump_wal::{dump, dump_json};
use super::empty_checkpoint;

/// Restores a saved snapshot as the only member of a new cluster.
async fn restore(cluster: &Cluster, saved: &Path, into: &Path) -> Result<()> {
    let binaries = cluster.binaries()?;
    let program = binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl);
    let mut command = tokio::process::Command::new(program);
    command.args(["snapshot", "restore"]).arg(saved);
    command.args(["--name", "m0", "--initial-cluster", "m0=http://127.0.0.1:1"]);
    command.args(["--initial-advertise-peer-urls", "http://127.0.0.1:1"]);
    command.arg("--data-dir").arg(into).env("ETCDCTL_API", "3");
    command.capture().await?.assert_success()
}

async fn check(version: Version) -> Result<()> {
    let mut cluster = Cluster::builder(version).start().await?;
    Workload::new(11).operations(300).run(&cluster).await?;
    let directory = tempfile::tempdir()?;
    let saved = directory.path().join("saved.db");
    let saved_text = saved.to_str().context("the path is not UTF-8")?;
    cluster.etcdctl(&["snapshot", "save", saved_text]).await?;
    Workload::new(12).operations(300).run(&cluster).await?;
    cluster.stop(0).await?;

    // Each entry after the snapshot must have the same effect as when the whole log is evaluated.
    let full_version = cluster.binaries()?.version.clone();
    let dir = cluster.data_dir(0)?;
    let args = ["wal", "--json", "--etcd-version", &full_version];
    let whole = dump_json(&args, dir).await?;
    let args = [&args[..], &["--state", saved_text]].concat();
    let from_snapshot = dump_json(&args, dir).await?;
    ensure!(from_snapshot.len() == whole.len());
    let mut compared = 0;
    // etcd 3.4 stores its consistent index only when keys change, so the snapshot's leases may be
    // ahead of that index until the next put.
    let mut leases_are_ahead = version == Version::V3_4;
    let entry = |line: &&Value| line.get("index").is_some();
    for (one, other) in from_snapshot.iter().filter(entry).zip(whole.iter().filter(entry)) {
        let is_evaluated = one.get("effect").is_some() || one.get("no_effect").is_some();
        leases_are_ahead &= !is_evaluated || one["effect"]["puts"].is_null();
        let is_lease = one["kind"].as_str().is_some_and(|kind| kind.starts_with("lease_"));
        ensure!(
            one == other || (!is_evaluated && compared == 0) || (is_lease && leases_are_ahead),
            "{one} {other}"
        );
        compared += usize::from(is_evaluated);
    }
    let all = whole.len();
    ensure!((100..all - 100).contains(&compared), "{compared} of {all}");

    let restored = directory.path().join("restored");
    restore(&cluster, &saved, &restored).await?;
    let found = Recovery::of(vec![MemberDir::open(&restored)?])?;
    ensure!(found.bound() == RaftIndex(1));
    let refused = found.entries_after(&empty_checkpoint(found.cluster())).err();
    ensure!(
        matches!(&refused, Some(ResumeError::NeedsDatabase(why)) if why.contains("was restored")),
        "{refused:?}"
    );
    let members = found.dirs()[0].membership_at(RaftIndex(1))?;
    let members = members.context("no members")?;
    let members: Vec<_> = members.members().collect();
    ensure!(members.len() == 1 && members[0].peer_urls == ["http://127.0.0.1:1"]);
    drop(found);
    let output = dump(&["wal", "--etcd-version", &full_version], &restored).await?;
    output.assert_error(64, "restored-member-needs-state")
}

#[tokio::test]
async fn wal_is_evaluated_from_a_snapshot_and_a_restore_is_detected() -> Result<()> {
    on(&[Version::V3_7], check).await
}
