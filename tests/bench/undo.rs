//! The benchmark's "undo" part: finds and reverts the deletion of a prefix, at two sizes, beside a
//! restore of the same keys. Also brings a few keys, and many Kubernetes objects, back from a
//! snapshot file.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, GetOptions};
use etcd_syncer_harness::{Archive, Cluster, STREAM, binary, flush_archive, repository};

use crate::load::Until;
use crate::restore::{PREFIX, Restore, measure};
use crate::setup::Setup;

const DELETED_AT_ONCE: usize = 50_000;
const OBJECTS: u64 = 10_000;
/// How often a baseline and this version take turns.
const BASELINE_RUNS: usize = 3;

/// An undo of every key with a prefix, from the file `saved.db`.
struct SnapshotUndo<'a> {
    what: &'static str,
    what_of_baseline: &'static str,
    prefix: &'a str,
    /// The number of keys in the file.
    keys: u64,
}

impl SnapshotUndo<'_> {
    /// Deletes the keys before each run, and afterwards.
    async fn measure(
        &self,
        primary: &Cluster,
        archive: &Archive,
        baseline: Option<&str>,
    ) -> Result<Vec<Restore>> {
        let runs = match baseline {
            Some(baseline) => {
                [(self.what_of_baseline, baseline), (self.what, binary())].repeat(BASELINE_RUNS)
            }
            None => vec![(self.what, binary())],
        };
        let client = primary.client().await?;
        let delete = async || {
            let prefix = DeleteOptions::new().with_prefix();
            anyhow::Ok(client.kv_client().delete(self.prefix, Some(prefix)).await?.deleted())
        };
        delete().await?;
        let mut rows = Vec::new();
        for (what, program) in runs {
            let mut command = Command::new(program);
            command.args(["undo", "--snapshot=saved.db", "--yes", "--prefix", self.prefix]);
            command.args(["--primary-endpoints", &primary.endpoints()]);
            command.current_dir(archive.path(""));
            rows.push(measure(what, self.keys, command, archive).await?);
            ensure!(delete().await? > 0, "{what}: no key was restored");
        }
        Ok(rows)
    }
}

/// Copies of a Deployment as an API server has stored it, in a hundred namespaces.
async fn objects(setup: &Setup, baseline: Option<&str>) -> Result<Vec<Restore>> {
    let primary = setup.standby().start().await?;
    let archive = Archive::in_directory()?;
    let value = std::fs::read(repository().join("fixtures/kubernetes/deployment.stored"))?;
    let mut client = primary.client().await?;
    for number in 0..OBJECTS {
        let key = format!("/registry/deployments/team-{}/web-{number}", number % 100);
        client.put(key, value.clone(), None).await?;
    }
    primary.save(0, &archive.path("saved.db")).await?;
    let undo = SnapshotUndo {
        what: "Kubernetes objects from a snapshot",
        what_of_baseline: "Kubernetes objects from a snapshot, baseline",
        prefix: "/registry/",
        keys: OBJECTS,
    };
    undo.measure(&primary, &archive, baseline).await
}

pub(crate) async fn run(setup: &Setup, baseline: Option<&str>) -> Result<Vec<Restore>> {
    let mut rows = objects(setup, baseline).await?;
    for keys in [setup.conditions.keys, 10 * setup.conditions.keys] {
        let primary = setup.standby().start().await?;
        setup.write(&primary, PREFIX, Until::Keys(keys)).await?;
        let archive = Archive::in_directory()?;
        let mut syncer = archive.attach(&primary, None, &[]).await?;
        let mut client = primary.client().await?;
        let before = client.get("a", None).await?.header().context("no header")?.revision();
        primary.save(0, &archive.path("saved.db")).await?;
        let mut last = before;
        // One request for a million keys would time out.
        for start in (0..keys).step_by(DELETED_AT_ONCE) {
            let end = format!("{PREFIX}{:09}", start + DELETED_AT_ONCE as u64);
            let range = DeleteOptions::new().with_range(end);
            client.delete(format!("{PREFIX}{start:09}"), Some(range)).await?;
            last += 1;
        }
        let count = || Some(GetOptions::new().with_prefix().with_count_only());
        ensure!(client.get(PREFIX, count()).await?.count() == 0);
        let revisions = format!("{}-{last}", before + 1);
        flush_archive(&mut syncer, &primary).await?;

        let selection = format!("--prefix={PREFIX} --primary-endpoints={}", primary.endpoints());
        for (what, line) in [
            ("`restore`", format!("restore restored.db --until-revision={before}")),
            ("`history`", format!("history {selection}")),
            ("the preview", format!("undo --deletions={revisions} {selection} --dry-run")),
            ("`undo`", format!("undo --deletions={revisions} {selection} --yes")),
        ] {
            let mut command = Command::new(binary());
            command.args(line.split(' ')).current_dir(archive.path(""));
            command.args(["--stream", STREAM, "--archive", &archive.url]);
            rows.push(measure(what, keys, command, &archive).await?);
        }
        ensure!(client.get(PREFIX, count()).await?.count().unsigned_abs() == keys);
        drop(syncer);
        let undo = SnapshotUndo {
            what: "100 keys from a snapshot",
            what_of_baseline: "100 keys from a snapshot, baseline",
            prefix: &format!("{PREFIX}0000000"),
            keys,
        };
        rows.extend(undo.measure(&primary, &archive, baseline).await?);
    }
    Ok(rows)
}
