//! The benchmark's "undo" part: finds and reverts the deletion of a prefix, at two sizes, beside a
//! restore of the same keys. Also brings a few keys back from a snapshot file.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, GetOptions};
use etcd_syncer_harness::{Archive, STREAM, binary, flush_archive};

use crate::load::Until;
use crate::restore::{PREFIX, Restore, measure};
use crate::setup::Setup;

const DELETED_AT_ONCE: usize = 50_000;

pub(crate) async fn run(setup: &Setup) -> Result<Vec<Restore>> {
    let mut rows = Vec::new();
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
            (
                "100 keys from a snapshot",
                format!(
                    "undo --snapshot=saved.db --prefix={PREFIX}0000000 --yes --primary-endpoints={}",
                    primary.endpoints()
                ),
            ),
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
    }
    Ok(rows)
}
