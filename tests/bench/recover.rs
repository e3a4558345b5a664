//! The benchmark's "recover" part: the replay of a backlog and the duration of promotions, with
//! ordered writes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Cluster, Syncer, as_strs, attach_within, primary_args, report, wait_in_sync,
};
use serde_json::Value;

use crate::follow::RATE;
use crate::load::{self, Until};
use crate::results::Recover;
use crate::setup::{Log, Setup};
use crate::tool::{self, Kind};

const PREFIX: &str = "load/";
const LAST: &str = "probe/last";
const WITHIN: Duration = Duration::from_secs(300);
const CLIENTS_FOR: Duration = Duration::from_secs(5);

pub(crate) async fn run(setup: &Setup) -> Result<Recover> {
    let (replayed, clients) = Box::pin(replay(setup)).await?;
    let (outage_writes, promotion) = Box::pin(promotion_after_outage(setup)).await?;
    Ok(Recover {
        replayed_revisions_per_second: replayed,
        client_writes_per_second: clients,
        outage_writes,
        promotion_after_outage_seconds: promotion,
        small_promotion_seconds: Box::pin(small_promotion(setup, Loss::Unchecked)).await?,
        refused_promotion_seconds: Box::pin(small_promotion(setup, Loss::Refuses)).await?,
        silent_promotion_seconds: Box::pin(small_promotion(setup, Loss::Silent)).await?,
    })
}

async fn in_sync(setup: &Setup, log: Log) -> Result<(Cluster, Cluster, Syncer)> {
    let (primary, standby) = setup.pair(Kind::Ordered, log, 1).await?;
    let builder = tool::builder(Kind::Ordered, setup, &primary, &standby)?;
    let (mut syncer, _) = Box::pin(attach_within(&primary, builder, WITHIN)).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    Ok((primary, standby, syncer))
}

async fn stop(syncer: &mut Syncer) -> Result<()> {
    syncer.terminate()?;
    syncer.wait_exit(WITHIN).await.map(drop)
}

/// Returns the replay rate in revisions per second, from the first replayed key to the last, and
/// the write rate of ordinary clients.
async fn replay(setup: &Setup) -> Result<(f64, f64)> {
    let (primary, standby, mut syncer) = Box::pin(in_sync(setup, Log::Whole)).await?;
    stop(&mut syncer).await?;
    let mut from = primary.client().await?;
    let to = standby.client().await?;
    from.put("probe/first", "", None).await?;
    let keys = Until::Keys(setup.conditions.keys);
    let backlog = setup.write(&primary, PREFIX, keys).await?;
    from.put(LAST, "", None).await?;
    syncer.add_arg("--exact-replay-max=1h");
    syncer.respawn()?;
    let first = load::wait_for(&to, "probe/first", WITHIN).await?;
    first.context("the replay does not start")?;
    let took = load::wait_for(&to, LAST, WITHIN).await?;
    let took = took.context("the replay does not finish")?;
    let revision = wait_in_sync(&mut syncer, &primary).await?["revision"].take();
    ensure!(revision["is_aligned"] == true && revision["merged"].is_null(), "{revision}");
    stop(&mut syncer).await?;
    drop(primary);
    let clients = setup.write(&standby, "client/", Until::Time(CLIENTS_FOR));
    let clients = clients.await?.per_second();
    Ok((load::per_second(backlog.keys, took), clients))
}

/// The primary is killed as soon as etcd-syncer has received the whole backlog.
async fn promotion_after_outage(setup: &Setup) -> Result<(u64, f64)> {
    let (mut primary, standby, mut syncer) = Box::pin(in_sync(setup, Log::Default)).await?;
    stop(&mut syncer).await?;
    let paced = Until::Paced(setup.load_for, RATE);
    let backlog = setup.write(&primary, PREFIX, paced).await?;
    let last = primary.status(0).await?.raft_index();
    syncer.respawn()?;
    let is_received = |status: &Value| {
        let is_stored = status["snapshot"]["keys"].as_u64() >= Some(backlog.keys);
        is_stored || status["raft"]["committed"].as_u64() >= Some(last)
    };
    syncer.wait_status("the backlog", WITHIN, is_received).await?;
    primary.kill(0)?;
    let (report, _) = promote(&standby, Vec::new()).await?;
    let copied = load::count(&standby.client().await?, PREFIX).await?;
    ensure!(copied == backlog.keys, "{copied} keys: {report}");
    let mut seconds = 0.0;
    for step in report["steps"].as_array().context("no steps")? {
        seconds += step["seconds"].as_f64().context("no seconds")?;
        if step["id"] == "standby-opened" {
            return Ok((backlog.keys, seconds));
        }
    }
    anyhow::bail!("the standby was not opened: {report}")
}

/// What `promote` finds at the primary's endpoints.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    Unchecked,
    Refuses,
    Silent,
}

async fn small_promotion(setup: &Setup, loss: Loss) -> Result<f64> {
    let (mut primary, standby, mut syncer) = Box::pin(in_sync(setup, Log::Default)).await?;
    setup.write(&primary, PREFIX, Until::Keys(1_000)).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    let args = match loss {
        Loss::Unchecked => Vec::new(),
        Loss::Refuses | Loss::Silent => primary_args(&primary)?,
    };
    match loss {
        Loss::Unchecked | Loss::Refuses => primary.kill(0)?,
        Loss::Silent => primary.pause(0)?,
    }
    Ok(promote(&standby, args).await?.1.as_secs_f64())
}

async fn promote(standby: &Cluster, mut args: Vec<String>) -> Result<(Value, Duration)> {
    args.extend(standby.ordered_args()?);
    args.push("--yes".to_owned());
    let started = Instant::now();
    let report = report("promote", standby, &as_strs(&args)).await?;
    let took = started.elapsed();
    for step in report["steps"].as_array().context("no steps")? {
        eprintln!("promote: {:.2} s  {}", step["seconds"].as_f64().unwrap_or(0.0), step["what"]);
    }
    Ok((report, took))
}
