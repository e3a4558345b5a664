//! The benchmark's "copy" part: the initial copy of a primary that already has keys and a compacted
//! raft log, as is usual at first contact.
//!
//! Each tool is timed from its start until the standby has every key.

use std::time::{Duration, Instant};

use anyhow::Result;
use etcd_syncer_harness::{Cluster, binary};

use crate::load::{self, Until};
use crate::results::Copy;
use crate::setup::{Log, Setup};
use crate::tool::{Kind, Tool};

const PREFIX: &str = "copy/";
/// Sorts after all other keys.
const LAST: &str = "copy/end";
const COPIED_WITHIN: Duration = Duration::from_secs(30);

/// Fills a primary, and lets each tool copy it in turn.
pub(crate) async fn run(setup: &Setup) -> Result<Vec<Copy>> {
    let primary = setup.primary(Log::Compacted).start().await?;
    fill(setup, &primary).await?;
    Ok(vec![
        copy(setup, Kind::Ordered, &primary).await?,
        copy(setup, Kind::Watch, &primary).await?,
        copy(setup, Kind::Mirror, &primary).await?,
    ])
}

async fn copy(setup: &Setup, kind: Kind, primary: &Cluster) -> Result<Copy> {
    let standby = setup.standby().start().await?;
    let started = Instant::now();
    let mut tool = Tool::start(kind, binary(), setup, primary, &standby).await?;
    let copy = measure(setup, kind, &mut tool, &standby, started).await?;
    drop(tool);
    // Remove the learner, so that it does not affect the next tool.
    for member in primary.member_list().await? {
        if member.is_learner() {
            primary.client().await?.member_remove(member.id()).await?;
        }
    }
    Ok(copy)
}

async fn fill(setup: &Setup, primary: &Cluster) -> Result<()> {
    let keys = setup.conditions.keys;
    let filled = setup.write(primary, PREFIX, Until::Keys(keys)).await?;
    primary.client().await?.put(LAST, "", None).await?;
    eprintln!(
        "copy: a primary filled with {keys} keys in {:.1} s ({:.0}/s)",
        filled.took.as_secs_f64(),
        filled.per_second()
    );
    Ok(())
}

/// Waits for the last key, and then until all keys have arrived.
async fn measure(
    setup: &Setup,
    kind: Kind,
    tool: &mut Tool,
    standby: &Cluster,
    started: Instant,
) -> Result<Copy> {
    let client = standby.client().await?;
    let wanted = setup.conditions.keys + 1;
    let mut count = 0;
    if load::wait_for(&client, LAST, COPIED_WITHIN).await?.is_some() {
        while count < wanted && started.elapsed() < COPIED_WITHIN {
            count = load::count(&client, PREFIX).await?;
        }
    }
    let complete = count == wanted;
    let took = started.elapsed();
    let usage = tool.usage()?;
    let keys = load::count(&client, PREFIX).await?;
    if !complete && kind == Kind::Ordered {
        eprintln!("copy: the log of {}:\n{}", kind.name(), tool.log()?);
    }
    let copy = Copy {
        tool: kind,
        complete,
        keys,
        seconds: took.as_secs_f64(),
        keys_per_second: load::per_second(keys, took),
        usage,
    };
    eprintln!(
        "copy: {}: {keys} keys in {:.1} s ({:.0}/s){}",
        kind.name(),
        copy.seconds,
        copy.keys_per_second,
        if copy.complete { "" } else { ", stopped there" },
    );
    Ok(copy)
}
