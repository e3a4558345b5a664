//! Two parts of the benchmark: the restore of a day's log from a distant store, and what an
//! instance spends on archiving. With `--baseline`, another binary does the same.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{
    Archive, Cluster, PATIENCE, Quirks, S3, S3Front, SEGMENTS_PER_DAY, STREAM, Syncer, eventually,
    flush_archive,
};
use serde::Serialize;

use crate::load::Until;
use crate::restore::{PREFIX, Restore, extend_log, measure};
use crate::setup::Setup;
use crate::tool::{Program, programs};

pub(crate) const PUTS_PER_SEGMENT: u64 = 10;
const LATENCY: Duration = Duration::from_millis(30);

/// What an instance without a standby uses.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct InstanceCost {
    pub(crate) program: &'static str,
    pub(crate) keys: u64,
    pub(crate) first_base_cpu_seconds: f64,
    pub(crate) cpu_micros_per_write: f64,
    pub(crate) steady_bytes: u64,
    /// Includes a second base, and its comparison with the log.
    pub(crate) peak_rss_bytes: u64,
}

pub(crate) async fn restore_day(setup: &Setup, baseline: Option<&str>) -> Result<Vec<Restore>> {
    let s3 = S3::start().await?;
    let archive = Archive::at(s3.url_via(&s3.endpoint()))?;
    let primary = setup.standby().start().await?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    flush_archive(&mut syncer, &primary).await?;
    drop((syncer, primary));
    let revisions = SEGMENTS_PER_DAY * PUTS_PER_SEGMENT;
    extend_log(setup, &archive, revisions, PUTS_PER_SEGMENT).await?;
    let quirks = Quirks { latency: LATENCY, ..Quirks::default() };
    let front = S3Front::start(&s3, quirks).await?;
    let mut rows = Vec::new();
    for Program { name, path: program } in programs(baseline) {
        let mut command = Command::new(program);
        command.args(["restore", "--force", "--stream", STREAM, "--archive"]);
        command.arg(s3.url_via(&front.endpoint())).arg(archive.path("restored.db"));
        rows.push(measure(name, revisions, command, &archive).await?);
    }
    Ok(rows)
}

pub(crate) async fn instance_costs(
    setup: &Setup,
    baseline: Option<&str>,
) -> Result<Vec<InstanceCost>> {
    let primary = setup.standby().start().await?;
    let mut rows = Vec::new();
    for keys in [setup.conditions.keys, 10 * setup.conditions.keys] {
        setup.write(&primary, PREFIX, Until::Keys(keys)).await?;
        for Program { name: program, path } in programs(baseline) {
            let archive = Archive::in_directory()?;
            let builder = archive.instance(&primary, None)?.program(path.to_owned());
            let learner = primary.add_learner(&builder.peer_url()).await?;
            let mut syncer = builder.spawn()?;
            flush_archive(&mut syncer, &primary).await?;
            let first_base_cpu_seconds = syncer.cpu_seconds()?;
            let writes = setup.conditions.keys;
            setup.write(&primary, PREFIX, Until::Keys(writes)).await?;
            flush_archive(&mut syncer, &primary).await?;
            let cpu_seconds = syncer.cpu_seconds()? - first_base_cpu_seconds;
            rows.push(InstanceCost {
                program,
                keys,
                first_base_cpu_seconds,
                cpu_micros_per_write: cpu_seconds * 1e6 / writes as f64,
                steady_bytes: syncer.heap_bytes()?,
                peak_rss_bytes: peak_with_second_base(&mut syncer, &archive, &primary).await?,
            });
            primary.client().await?.member_remove(learner).await?;
        }
    }
    Ok(rows)
}

async fn peak_with_second_base(
    syncer: &mut Syncer,
    archive: &Archive,
    primary: &Cluster,
) -> Result<u64> {
    let first = archive.files("base")?.remove(0);
    syncer.kill()?;
    // Without the note of the earlier retention, the shorter one applies at once.
    for timeline in std::fs::read_dir(archive.path(&format!("store/{STREAM}/v2")))? {
        std::fs::remove_dir_all(timeline?.path().join("retention"))?;
    }
    syncer.add_arg("--archive-retention=10s");
    syncer.respawn()?;
    // A base expires only after the next one was compared with its log.
    eventually("the first base has expired", 2 * PATIENCE, async || {
        primary.client().await?.delete("absent", None).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        ensure!(!first.exists());
        Ok(())
    })
    .await?;
    syncer.peak_rss_bytes()
}
