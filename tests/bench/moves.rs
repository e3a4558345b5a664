//! The benchmark's "moves" part: a switchover and a failover of a seeded standby, a late failover,
//! and the time until an empty standby is ready for a switchover.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use etcd_syncer_harness::{
    Capture as _, Cluster, STREAM, Syncer, attach_within, clusters, primary_args, wait_in_sync,
};
use etcd_syncer_model::pipeline::reserved;
use serde::Serialize;
use serde_json::Value;

use crate::load::Until;
use crate::setup::{Log, Setup};
use crate::tool::{self, Kind, Program, programs};

const WITHIN: Duration = Duration::from_secs(3_600);
const RUNS: usize = 7;
const SEEDED_KEYS: u64 = 1_000;
const FIRST_COPY_KEYS: u64 = 20_000;
const OLD_REVISIONS: [i64; 2] = [100_000, 3_000_000];
const LATE_BY_SECONDS: u64 = 40 * 60;

#[derive(Debug, Serialize)]
pub(crate) struct Timing {
    pub(crate) what: String,
    pub(crate) tool: Kind,
    pub(crate) program: &'static str,
    pub(crate) seconds: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Move {
    Switchover,
    Failover,
    LateFailover,
}

pub(crate) struct Stream<'a> {
    kind: Kind,
    program: Program<'a>,
    pub(crate) syncer: Syncer,
    pub(crate) primary: Cluster,
    standby: Cluster,
}

pub(crate) async fn run(setup: &Setup, baseline: Option<&str>) -> Result<Vec<Timing>> {
    let mut rows = Vec::new();
    for (what, which) in [("pause of a switchover", Move::Switchover), ("failover", Move::Failover)]
    {
        rows.extend(Box::pin(medians(setup, what, which, baseline)).await?);
    }
    let own = programs(None).next().context("no program")?;
    for tool in [Kind::Ordered, Kind::ClientApi] {
        let timing = |what, seconds| Timing { what, tool, program: own.name, seconds };
        let seconds = Box::pin(seeded_move(setup, tool, own, Move::LateFailover)).await?;
        rows.push(timing("failover after 40 min".to_owned(), seconds));
        for revision in OLD_REVISIONS {
            eprintln!("moves: an empty standby for revision {revision}, {}", tool.name());
            let mut stream =
                Box::pin(Stream::with_empty_standby(setup, tool, own, revision)).await?;
            let ready = stream.wait_until_padded().await?.as_secs_f64();
            rows.push(timing(format!("empty standby ready, revision {revision}"), ready));
            rows.push(timing("pause of its switchover".to_owned(), stream.switch().await?));
        }
    }
    Ok(rows)
}

/// The programs take turns, so that a change in the machine's speed affects both.
async fn medians(
    setup: &Setup,
    what: &str,
    which: Move,
    baseline: Option<&str>,
) -> Result<Vec<Timing>> {
    let tool = Kind::Ordered;
    let mut samples = Vec::from_iter(programs(baseline).map(|program| (program, Vec::new())));
    for _ in 0..RUNS {
        for (program, times) in &mut samples {
            times.push(Box::pin(seeded_move(setup, tool, *program, which)).await?);
        }
    }
    let medians = samples.into_iter().map(|(program, mut times)| {
        times.sort_by(f64::total_cmp);
        eprintln!("moves: {what}, {}: {times:.3?}", program.name);
        Timing { what: what.to_owned(), tool, program: program.name, seconds: times[RUNS / 2] }
    });
    Ok(medians.collect())
}

async fn seeded_move(setup: &Setup, kind: Kind, program: Program<'_>, which: Move) -> Result<f64> {
    let (primary, standby) = setup.pair(kind, Log::Default, 1).await?;
    let mut stream = Box::pin(Stream::start(setup, kind, program, primary, standby)).await?;
    wait_in_sync(&mut stream.syncer, &stream.primary).await?;
    setup.write(&stream.primary, "load/", Until::Keys(SEEDED_KEYS)).await?;
    wait_in_sync(&mut stream.syncer, &stream.primary).await?;
    if which == Move::Switchover {
        return stream.switch().await;
    }
    stream.primary.kill_all()?;
    if which == Move::LateFailover {
        stream.syncer.kill()?;
        // A static binary cannot load libfaketime, so the record is dated back instead.
        let then = std::time::UNIX_EPOCH.elapsed()?.as_secs() - LATE_BY_SECONDS;
        let key = reserved::in_sync_key(STREAM);
        stream.standby.client().await?.put(key, then.to_string(), None).await?;
    }
    let started = Instant::now();
    let report = stream.command("promote").await?;
    eprintln!("moves: clients {}, up to revision {}", report["clients"], report["told_up_to"]);
    Ok(started.elapsed().as_secs_f64())
}

impl<'a> Stream<'a> {
    pub(crate) async fn start(
        setup: &Setup,
        kind: Kind,
        program: Program<'a>,
        primary: Cluster,
        standby: Cluster,
    ) -> Result<Self> {
        let builder = tool::builder(kind, setup, &primary, &standby)?;
        let builder = builder.program(program.path.to_owned()).args(primary_args(&primary)?);
        let (syncer, _) = Box::pin(attach_within(&primary, builder, WITHIN)).await?;
        Ok(Self { kind, program, syncer, primary, standby })
    }

    async fn with_empty_standby(
        setup: &Setup,
        kind: Kind,
        program: Program<'a>,
        revision: i64,
    ) -> Result<Self> {
        let (mut primary, standby) =
            clusters(setup.primary(Log::Compacted), setup.standby()).await?;
        primary.bump_revision(revision - FIRST_COPY_KEYS.cast_signed()).await?;
        setup.write(&primary, "load/", Until::Keys(FIRST_COPY_KEYS)).await?;
        Box::pin(Self::start(setup, kind, program, primary, standby)).await
    }

    /// Returns the time since the instance's start.
    async fn wait_until_padded(&mut self) -> Result<Duration> {
        let is_padded = |status: &Value| {
            let revision = &status["revision"];
            revision["is_aligned"] == true
                && revision["standby"].as_i64() >= revision["primary"].as_i64()
        };
        let status = self.syncer.wait_status("the padding", WITHIN, is_padded).await?;
        Ok(Duration::from_secs_f64(status["uptime_seconds"].as_f64().context("no uptime")?))
    }

    /// Returns the pause.
    pub(crate) async fn switch(&self) -> Result<f64> {
        self.command("switch").await?["seconds_without_writes"].as_f64().context("no pause")
    }

    async fn command(&self, subcommand: &str) -> Result<Value> {
        let mut command = tokio::process::Command::new(self.program.path);
        command.args([subcommand, "--yes", "--json", "--stream", STREAM]);
        command.args(["--standby-endpoints", &self.standby.endpoints()]);
        command.args(primary_args(&self.primary)?);
        if self.kind == Kind::Ordered {
            command.args(self.standby.ordered_args()?);
        }
        let output = command.kill_on_drop(true).capture().await?;
        output.assert_success()?;
        output.json()
    }
}
