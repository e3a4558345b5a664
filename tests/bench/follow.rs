//! The benchmark's "follow" part: measures the throughput, lag and CPU cost of one mode under one
//! continuous load.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::load::{self, Until};
use crate::markers::Markers;
use crate::results::Follow;
use crate::setup::{Log, Setup};
use crate::tool::{Kind, Program, Tool};

/// Writes per second of [`Load::Paced`].
pub(crate) const RATE: u32 = 2_000;

const PREFIX: &str = "load/";
/// Marker keys: the first shows that the tool is replicating before the load starts, and the last
/// that it has caught up afterwards.
const FIRST: &str = "probe/first";
const LAST: &str = "probe/last";
const FOLLOWS_WITHIN: Duration = Duration::from_secs(30);
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(15);
/// The pause between the first replicated key and the start of the load.
const REST: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Load {
    /// All writers at full speed, and a standby of one member.
    Full,
    /// 2,000 writes a second, and a standby of three members.
    Paced,
    /// 500 writes a second, which leave a standby of three members spare CPU.
    Light,
    /// 200 writes a second.
    Slow,
    /// 20 writes a second, at which the instance's idle work dominates.
    Rare,
}

impl Load {
    /// Writes per second, unless the writers run at full speed.
    pub(crate) fn rate(self) -> Option<u32> {
        match self {
            Self::Full => None,
            Self::Paced => Some(RATE),
            Self::Light => Some(500),
            Self::Slow => Some(200),
            Self::Rare => Some(20),
        }
    }
}

pub(crate) async fn run(
    setup: &Setup,
    load: Load,
    kind: Kind,
    program: Program<'_>,
) -> Result<Follow> {
    let (members, until) = match load.rate() {
        None => (1, Until::Time(setup.load_for)),
        Some(rate) => (3, Until::Paced(setup.load_for, rate)),
    };
    let (primary, standby) = setup.pair(kind, Log::Whole, members).await?;
    let from = primary.client().await?;
    let to = standby.client().await?;
    let mut tool = Tool::start(kind, program.path, setup, &primary, &standby).await?;
    from.kv_client().put(FIRST, "", None).await?;
    let follows = load::wait_for(&to, FIRST, FOLLOWS_WITHIN).await?;
    follows.with_context(|| format!("{} does not follow", kind.name()))?;
    tokio::time::sleep(REST).await;
    let before = tool.usage()?;
    let markers = Box::pin(Markers::start(from.clone(), to.clone())).await?;
    let written = setup.write(&primary, PREFIX, until).await?;
    markers.stop();
    let arrived = load::count(&to, PREFIX).await?;
    from.kv_client().put(LAST, "", None).await?;
    let caught_up = load::wait_for(&to, LAST, CAUGHT_UP_WITHIN).await?;
    let lag = markers.end().await?;
    let after = tool.usage()?;
    let copied = load::count(&to, PREFIX).await?;
    ensure!(
        caught_up.is_none() || copied == written.keys,
        "{copied} of {} keys arrived",
        written.keys
    );
    let cpu_seconds = after.cpu_seconds - before.cpu_seconds;
    let follow = Follow {
        load,
        tool: kind,
        program: program.name,
        primary_writes_per_second: written.per_second(),
        standby_writes_per_second: load::per_second(arrived, written.took),
        lag,
        is_merged: tool.is_merged().await?,
        cpu_microseconds_per_write: cpu_seconds * 1e6 / load::number(copied.max(1)),
        peak_rss_bytes: after.peak_rss_bytes,
    };
    eprintln!("follow: {load:?}, {}", kind.name());
    Ok(follow)
}
