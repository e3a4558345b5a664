//! The benchmark's "exact-copy" part: the time until an empty standby is ready for a switchover,
//! for a primary with a million revisions like those of Kubernetes. Also the part "leased-pause":
//! the pause of a switchover that keeps the order of many leased keys.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use etcd_client::PutOptions;
use etcd_syncer_harness::{Cluster, Stored, Syncer, at_distance, read_keys, wait_in_sync};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use serde_json::Value;

use crate::load;
use crate::moves::Stream;
use crate::setup::{Log, Setup};
use crate::tool::{Kind, Program, programs};

const WITHIN: Duration = Duration::from_secs(3_600);
const REVISIONS: u64 = 1_000_000;
/// The primary has compacted all revisions but these.
const HISTORY: i64 = 10_000;
const NODES: u64 = 200;
const OBJECTS: u64 = 40_000;
const DISTANT: Duration = Duration::from_millis(80);
/// etcd's default.
const QUOTA: &str = "--quota-backend-bytes=2147483648";
const LEASED_KEYS: u64 = 50_000;
const RUNS: usize = 3;

#[derive(Debug, Serialize)]
pub(crate) struct FirstCopy {
    pub(crate) tool: Kind,
    pub(crate) program: &'static str,
    pub(crate) round_trip_millis: u128,
    pub(crate) seconds: f64,
    /// The keys with another create revision, mod revision or version.
    pub(crate) inexact_keys: usize,
    pub(crate) standby_bytes: i64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Pause {
    pub(crate) directories: u64,
    pub(crate) program: &'static str,
    pub(crate) seconds: f64,
}

pub(crate) async fn first_copies(setup: &Setup, baseline: Option<&str>) -> Result<Vec<FirstCopy>> {
    let primary = setup.primary(Log::Compacted).start().await?;
    age(setup, &primary).await?;
    let mut rows = Vec::new();
    for (tool, round_trip) in
        [(Kind::Ordered, None), (Kind::Ordered, Some(DISTANT)), (Kind::ClientApi, None)]
    {
        // An earlier version may need hours at a distance.
        for program in programs(baseline.filter(|_| round_trip.is_none())) {
            let row = Box::pin(copy(setup, &primary, tool, program, round_trip)).await?;
            eprintln!("exact-copy: {row:?}");
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Nine writes in ten renew a node's lease. The others write or delete an object.
async fn age(setup: &Setup, primary: &Cluster) -> Result<()> {
    let client = primary.client().await?;
    let mut random = fastrand::Rng::with_seed(1);
    let (lease, object) = (load::value(400), load::value(2_000));
    let writes = (0..REVISIONS).map(|number| {
        let mut kv = client.kv_client();
        let pod = random.u64(..OBJECTS * 6 / 5);
        let pod = format!("/registry/pods/team-{}/pod-{pod}", pod % 100);
        let (key, value) = match random.u8(..200) {
            0 => (pod, None),
            1..20 => (pod, Some(object.clone())),
            _ => (format!("/registry/leases/nodes/node-{}", number % NODES), Some(lease.clone())),
        };
        async move {
            match value {
                Some(value) => kv.put(key, value, None).await.map(drop),
                None => kv.delete(key, None).await.map(drop),
            }
        }
    });
    let written = stream::iter(writes).buffer_unordered(4 * setup.conditions.writers);
    written.try_collect::<()>().await?;
    let (revision, keys) = read_keys(&client).await?;
    let compacted = (revision - HISTORY).to_string();
    primary.etcdctl(&["compact", "--physical", &compacted, "--command-timeout=5m"]).await?;
    primary.etcdctl(&["defrag", "--command-timeout=5m"]).await?;
    let bytes = primary.status(0).await?.db_size();
    eprintln!("exact-copy: revision {revision}, {} keys, {bytes} bytes", keys.len());
    Ok(())
}

async fn copy(
    setup: &Setup,
    primary: &Cluster,
    tool: Kind,
    program: Program<'_>,
    round_trip: Option<Duration>,
) -> Result<FirstCopy> {
    let standby = setup.standby().extra_args([QUOTA]).start().await?;
    let mut urls = [standby.endpoints(), standby.peer_urls().concat()];
    let mut ports = Vec::new();
    for (url, round_trip) in urls.iter_mut().zip([round_trip; 2].into_iter().flatten()) {
        let port = at_distance(url, round_trip).await?;
        url.clone_from(&port.url);
        ports.push(port);
    }
    let [endpoint, peer_url] = urls;
    let builder = Syncer::builder(primary, &standby)?.default_replay_limit();
    let mut builder = builder.program(program.path.to_owned()).standby_endpoints(vec![endpoint]);
    if tool == Kind::Ordered {
        builder = builder.args(standby.ordered_args_via(&[peer_url])?);
    }
    let learner = primary.add_learner(&builder.peer_url()).await?;
    let began = Instant::now();
    let mut syncer = builder.spawn()?;
    let is_ready = |status: &Value| {
        let revision = &status["revision"];
        status["not_in_sync"].is_null()
            && revision["standby"].as_i64() >= revision["primary"].as_i64()
    };
    syncer.wait_status("the first copy", WITHIN, is_ready).await?;
    let seconds = began.elapsed().as_secs_f64();
    drop(syncer);
    primary.client().await?.member_remove(learner).await?;

    let (_, keys) = read_keys(&primary.client().await?).await?;
    let (_, copies) = read_keys(&standby.client().await?).await?;
    let has_value = |(key, stored): (&Vec<u8>, &Stored)| {
        copies.get(key).is_some_and(|copy| copy.value == stored.value)
    };
    ensure!(keys.iter().all(has_value), "the standby has other values");
    Ok(FirstCopy {
        tool,
        program: program.name,
        round_trip_millis: round_trip.unwrap_or_default().as_millis(),
        seconds,
        inexact_keys: keys.iter().filter(|(key, stored)| copies[*key] != **stored).count(),
        standby_bytes: standby.status(0).await?.db_size(),
    })
}

/// The medians for one directory, and for the largest directories whose order is kept.
pub(crate) async fn pauses(setup: &Setup, baseline: Option<&str>) -> Result<Vec<Pause>> {
    let mut rows = Vec::new();
    for directories in [1, LEASED_KEYS / 1_000] {
        let mut samples = Vec::from_iter(programs(baseline).map(|program| (program, Vec::new())));
        for _ in 0..RUNS {
            for (program, times) in &mut samples {
                times.push(Box::pin(pause(setup, *program, directories)).await?);
            }
        }
        for (program, mut times) in samples {
            times.sort_by(f64::total_cmp);
            eprintln!(
                "exact-copy: pause, {directories} directories, {}: {times:.2?}",
                program.name
            );
            rows.push(Pause { directories, program: program.name, seconds: times[RUNS / 2] });
        }
    }
    Ok(rows)
}

async fn pause(setup: &Setup, program: Program<'_>, directories: u64) -> Result<f64> {
    let (primary, mut standby) =
        etcd_syncer_harness::clusters(setup.primary(Log::Default), setup.standby()).await?;
    let mut client = primary.client().await?;
    let lease = client.lease_grant(3_600, None).await?.id();
    let puts = (0..LEASED_KEYS).map(|number| {
        let mut kv = client.kv_client();
        let key = format!("/registry/events/team-{}/{number}", number % directories);
        let options = PutOptions::new().with_lease(lease);
        async move { kv.put(key, vec![b'v'; 100], Some(options)).await.map(drop) }
    });
    stream::iter(puts).buffer_unordered(4 * setup.conditions.writers).try_collect::<()>().await?;
    etcd_syncer_harness::seed(&primary, &mut standby, &[]).await?;
    let starting = Stream::start(setup, Kind::Ordered, program, primary, standby);
    let mut stream = Box::pin(starting).await?;
    wait_in_sync(&mut stream.syncer, &stream.primary).await?;
    stream.switch().await.context("the switchover has failed")
}
