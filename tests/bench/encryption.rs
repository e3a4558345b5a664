//! The benchmark's "encryption" part: restores the same history from an encrypted archive and from a
//! plain one. Both are directories, so no network hides the difference.

use anyhow::Result;
use etcd_syncer_harness::{Archive, Cluster, SEGMENTS_PER_DAY, flush_archive};
use serde::Serialize;

use crate::archive::PUTS_PER_SEGMENT;
use crate::load::Until;
use crate::restore::{PREFIX, Restore, extend_log, restore};
use crate::setup::Setup;

/// The median of this many restores counts.
const RUNS: usize = 5;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    pub(crate) what: &'static str,
    pub(crate) base_bytes: u64,
    pub(crate) plain: Restore,
    pub(crate) encrypted: Restore,
}

/// What follows the base.
struct Log {
    puts: u64,
    per_segment: u64,
}

pub(crate) async fn run(setup: &Setup) -> Result<Vec<Comparison>> {
    let primary = setup.standby().start().await?;
    let keys = Until::Keys(setup.conditions.keys);
    setup.write(&primary, PREFIX, keys).await?;
    let busy = Log { puts: 10 * setup.conditions.keys, per_segment: 50_000 };
    let day = Log { puts: SEGMENTS_PER_DAY * PUTS_PER_SEGMENT, per_segment: PUTS_PER_SEGMENT };
    let mut rows = Vec::new();
    for (what, log) in [
        ("only a base", None),
        ("ten puts of each key", Some(busy)),
        ("a day's segments", Some(day)),
    ] {
        rows.push(Box::pin(compare(setup, &primary, what, log)).await?);
    }
    for _ in 1..10 {
        setup.write(&primary, PREFIX, keys).await?;
    }
    let what = "only a base, with ten versions of each key";
    rows.push(Box::pin(compare(setup, &primary, what, None)).await?);
    Ok(rows)
}

async fn compare(
    setup: &Setup,
    primary: &Cluster,
    what: &'static str,
    log: Option<Log>,
) -> Result<Comparison> {
    let plain = Archive::in_directory()?;
    let encrypted = Archive::in_directory()?.encrypted()?;
    for archive in [&plain, &encrypted] {
        let builder = archive.instance(primary, None)?;
        let learner = primary.add_learner(&builder.peer_url()).await?;
        let mut syncer = builder.spawn()?;
        flush_archive(&mut syncer, primary).await?;
        syncer.kill()?;
        primary.client().await?.member_remove(learner).await?;
        if let Some(log) = &log {
            extend_log(setup, archive, log.puts, log.per_segment).await?;
        }
    }
    let revisions = log.map_or(0, |log| log.puts);
    let mut plain_runs = Vec::new();
    let mut encrypted_runs = Vec::new();
    for _ in 0..RUNS {
        plain_runs.push(restore(&plain, revisions).await?);
        encrypted_runs.push(restore(&encrypted, revisions).await?);
    }
    Ok(Comparison {
        what,
        base_bytes: encrypted.files("base")?[0].metadata()?.len(),
        plain: median(plain_runs),
        encrypted: median(encrypted_runs),
    })
}

fn median(mut runs: Vec<Restore>) -> Restore {
    runs.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
    runs.swap_remove(runs.len() / 2)
}
