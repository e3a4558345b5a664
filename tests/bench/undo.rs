//! The benchmark's "undo" part: finds and reverts the deletion of a prefix, at two sizes, beside a
//! restore of the same keys.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, GetOptions};

use crate::harness::{Archive, STREAM, binary, flush_archive};
use crate::load::Until;
use crate::restore::{PREFIX, Restore, measure};
use crate::setup::Setup;

pub(crate) async fn run(setup: &Setup) -> Result<Vec<Restore>> {
    let mut rows = Vec::new();
    for keys in [setup.conditions.keys, 10 * setup.conditions.keys] {
        let primary = setup.standby().start().await?;
        setup.write(&primary, PREFIX, Until::Keys(keys)).await?;
        let archive = Archive::in_directory()?;
        let mut syncer = archive.attach(&primary, None, &[]).await?;
        let mut client = primary.client().await?;
        let deleted = client
            .delete(PREFIX, Some(DeleteOptions::new().with_prefix()))
            .await?;
        let revision = deleted.header().context("no header")?.revision();
        flush_archive(&mut syncer, &primary).await?;

        let selection = format!(
            "--prefix={PREFIX} --primary-endpoints={}",
            primary.endpoints()
        );
        for (what, line) in [
            (
                "`restore`",
                format!("restore restored.db --until-revision={}", revision - 1),
            ),
            ("`history`", format!("history {selection}")),
            (
                "the preview",
                format!("undo --deletions={revision} {selection} --dry-run"),
            ),
            (
                "`undo`",
                format!("undo --deletions={revision} {selection} --yes"),
            ),
        ] {
            let mut command = Command::new(binary());
            command.args(line.split(' ')).current_dir(archive.path(""));
            command.args(["--stream", STREAM, "--archive", &archive.url]);
            rows.push(measure(what, keys, command, &archive).await?);
        }
        let counted = GetOptions::new().with_prefix().with_count_only();
        ensure!(
            client
                .get(PREFIX, Some(counted))
                .await?
                .count()
                .unsigned_abs()
                == keys
        );
    }
    Ok(rows)
}
