//! The benchmark's "registrations" part: how long a standby without a seed needs for service
//! registrations that are named like the candidates of one lock, and so keep their order.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use etcd_client::{Client, PutOptions};
use etcd_syncer_harness::clusters;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use crate::load;
use crate::setup::{Log, Setup};
use crate::tool::{Kind, Program, Tool, programs};

pub(crate) const REGISTRATIONS: u64 = 10_000;
const PREFIX: &str = "/services/api/";
const FIRST: &str = "probe/first";
const TTL: i64 = 3_600;
const WITHIN: Duration = Duration::from_secs(300);
const COUNT_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug, Serialize)]
pub(crate) struct CatchUp {
    pub(crate) source: &'static str,
    pub(crate) tool: Kind,
    pub(crate) program: &'static str,
    pub(crate) seconds: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The services register during an outage. The time counts from the instance's restart.
    Log,
    /// The services have registered before the first start, from which the time counts.
    Snapshot,
}

pub(crate) async fn run(setup: &Setup, baseline: Option<&str>) -> Result<Vec<CatchUp>> {
    let mut rows = Vec::new();
    for source in [Source::Log, Source::Snapshot] {
        for kind in [Kind::Ordered, Kind::ClientApi] {
            for program in programs(baseline) {
                eprintln!("registrations: {}, {}", kind.name(), program.name);
                rows.push(Box::pin(measure(setup, source, kind, program)).await?);
            }
        }
    }
    Ok(rows)
}

async fn measure(
    setup: &Setup,
    source: Source,
    kind: Kind,
    program: Program<'_>,
) -> Result<CatchUp> {
    let log = match source {
        Source::Log => Log::Whole,
        Source::Snapshot => Log::Compacted,
    };
    let (primary, standby) = clusters(setup.primary(log), setup.standby()).await?;
    let mut from = primary.client().await?;
    let to = standby.client().await?;
    // A standby is aligned even without a seed if the primary is new, too.
    setup.write(&primary, "earlier/", load::Until::Keys(2_000)).await?;
    let revision = from.put(FIRST, "", None).await?.header().context("no header")?.revision();
    from.compact(revision, None).await?;
    if source == Source::Snapshot {
        register_all(setup, &from).await?;
    }
    let mut started = Instant::now();
    let mut tool = Tool::start(kind, program.path, setup, &primary, &standby).await?;
    if let (Source::Log, Tool::Syncer(syncer)) = (source, &mut tool) {
        let follows = load::wait_for(&to, FIRST, WITHIN).await?;
        follows.context("the instance does not follow")?;
        syncer.terminate()?;
        syncer.wait_exit(WITHIN).await?;
        register_all(setup, &from).await?;
        started = Instant::now();
        syncer.respawn()?;
    }
    while load::count(&to, PREFIX).await? < REGISTRATIONS {
        ensure!(started.elapsed() < WITHIN, "the keys have not arrived");
        tokio::time::sleep(COUNT_EVERY).await;
    }
    Ok(CatchUp {
        source: match source {
            Source::Log => "the log",
            Source::Snapshot => "a snapshot",
        },
        tool: kind,
        program: program.name,
        seconds: started.elapsed().as_secs_f64(),
    })
}

async fn register_all(setup: &Setup, primary: &Client) -> Result<()> {
    let registrations = stream::iter(0..REGISTRATIONS).map(|_| async {
        let lease = primary.lease_client().grant(TTL, None).await?.id();
        let value = vec![b'v'; setup.conditions.value_bytes];
        let options = PutOptions::new().with_lease(lease);
        let key = format!("{PREFIX}{lease:x}");
        primary.kv_client().put(key, value, Some(options)).await?;
        Ok(())
    });
    let writers = setup.conditions.writers;
    registrations.buffer_unordered(writers).try_collect().await
}
