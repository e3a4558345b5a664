//! The benchmark's "lag" part: the lag of each set-up under each load, with and without the peer
//! port, to a standby of three members that is 10 ms away.

use std::time::Duration;

use anyhow::{Context as _, Result};
use etcd_syncer_harness::{Cluster, Source, Syncer, TcpProxy, at_distance, clusters};
use futures_util::future::try_join_all;
use serde::Serialize;

use crate::args::Args;
use crate::load::{self, Until};
use crate::markers::{Lag, Markers};
use crate::setup::{Log, Setup};
use crate::tool::{Kind, Program, Tool, programs};
use crate::traffic::Traffic;

const ROUND_TRIP: Duration = Duration::from_millis(10);
const MEMBERS: usize = 3;
const FIRST: &str = "probe/first";
const LAST: &str = "probe/last";
const FOLLOWS_WITHIN: Duration = Duration::from_secs(30);
/// An instance treats its start as an outage, whose backlog may take longer, until it is in sync.
/// It drops an idle connection to the peer port after 3 s, so every load begins without one.
const REST: Duration = Duration::from_secs(5);
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(5);
const PREFIXES: &str = "--include-prefix=load/,marker/,probe/";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Standby {
    Seeded,
    /// The primary has 1,000 keys at the first start.
    Empty,
    Filtered,
    Shared,
    /// Seeded, with the watch source.
    Watch,
    /// Written by `etcdctl make-mirror`.
    Mirror,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Cell {
    pub(crate) standby: Standby,
    pub(crate) has_peer_port: bool,
    pub(crate) traffic: Traffic,
    pub(crate) program: &'static str,
}

pub(crate) async fn run(args: &Args, setup: &Setup) -> Result<Vec<(Cell, Lag)>> {
    let mut rows = Vec::new();
    for &standby in &args.standbys {
        let is_mirror = standby == Standby::Mirror;
        for &has_peer_port in if is_mirror { &[false][..] } else { &[true, false] } {
            for &traffic in &args.traffic {
                for program in programs(args.baseline.as_deref().filter(|_| !is_mirror)) {
                    let cell = Cell { standby, has_peer_port, traffic, program: program.name };
                    let lag = Box::pin(measure(setup, cell, program)).await?;
                    eprintln!("lag: {cell:?}, p99 {:.3} s", lag.p99_seconds);
                    rows.push((cell, lag));
                }
            }
        }
    }
    Ok(rows)
}

async fn measure(setup: &Setup, cell: Cell, program: Program<'_>) -> Result<Lag> {
    let (primary, standby) = match cell.standby {
        Standby::Seeded => setup.pair(Kind::Ordered, Log::Whole, MEMBERS).await?,
        Standby::Watch => setup.pair(Kind::Watch, Log::Whole, MEMBERS).await?,
        Standby::Empty | Standby::Filtered | Standby::Shared | Standby::Mirror => {
            clusters(setup.primary(Log::Whole), setup.standby().members(MEMBERS)).await?
        }
    };
    if cell.standby == Standby::Empty {
        setup.write(&primary, "earlier/", Until::Keys(1_000)).await?;
    }
    let client_ports = distant(standby.client_endpoints()).await?;
    let peer_ports = distant(standby.peer_urls()).await?;
    let mut tool = if cell.standby == Standby::Mirror {
        Tool::mirror(setup, &primary, &client_ports[0].address)?
    } else {
        let ports = [&client_ports, &peer_ports].map(|ports| urls(ports));
        start_instance(cell, program, &primary, &standby, ports).await?
    };
    let from = primary.client().await?;
    let to = standby.client().await?;
    from.kv_client().put(FIRST, "", None).await?;
    load::wait_for(&to, FIRST, FOLLOWS_WITHIN).await?.context("the tool does not follow")?;
    tokio::time::sleep(REST).await;
    let markers = Box::pin(Markers::start(from.clone(), to.clone())).await?;
    Box::pin(cell.traffic.run(&from, setup.load_for)).await?;
    markers.stop();
    // The last marker may still be on its way.
    tokio::time::sleep(10 * ROUND_TRIP).await;
    from.kv_client().put(LAST, "", None).await?;
    load::wait_for(&to, LAST, CAUGHT_UP_WITHIN).await?;
    // This fails if the tool has exited.
    tool.usage()?;
    markers.end().await
}

async fn start_instance(
    cell: Cell,
    program: Program<'_>,
    primary: &Cluster,
    standby: &Cluster,
    [endpoints, peer_urls]: [Vec<String>; 2],
) -> Result<Tool> {
    let mut builder = Syncer::builder(primary, standby)?.default_replay_limit();
    builder = builder.program(program.path.to_owned()).standby_endpoints(endpoints);
    if cell.has_peer_port {
        builder = builder.args(standby.ordered_args_via(&peer_urls)?);
    }
    builder = match cell.standby {
        Standby::Filtered => builder.args([PREFIXES]),
        Standby::Shared => builder.args([PREFIXES, "--shared"]),
        Standby::Watch => builder.source(Source::Watch).env("ETCD_SYNCER_WATCH_POLL_EVERY", "30s"),
        Standby::Seeded | Standby::Empty | Standby::Mirror => builder,
    };
    if cell.standby != Standby::Watch {
        primary.add_learner(&builder.peer_url()).await?;
    }
    Ok(Tool::Syncer(Box::new(builder.spawn()?)))
}

async fn distant(urls: Vec<String>) -> Result<Vec<TcpProxy>> {
    try_join_all(urls.iter().map(|url| at_distance(url, ROUND_TRIP))).await
}

fn urls(ports: &[TcpProxy]) -> Vec<String> {
    ports.iter().map(|port| port.url.clone()).collect()
}
