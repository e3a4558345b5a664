//! The benchmark's "large" part: how long etcd-syncer delays a put on a large primary, and how long
//! a switchover pauses writes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use etcd_syncer_harness::{
    Cluster, as_strs, attach_within, clusters, command, fill, primary_args, report, seed,
    wait_in_sync,
};
use serde::Serialize;
use serde_json::Value;

use crate::results::Large;
use crate::setup::{Log, Setup};
use crate::tool::{self, Kind};

const WITHIN: Duration = Duration::from_secs(600);
const PUT_EVERY: Duration = Duration::from_millis(20);
/// Slower puts are printed, to show what they coincide with.
const SLOW: Duration = Duration::from_millis(40);
const LEASES: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Shape {
    /// 1,000 keys of 64 bytes, for comparison.
    Few,
    /// 4,000,000 keys of 64 bytes.
    Many,
    /// 300,000 keys of 2 to 8 KB, a tenth of them leased.
    Kubernetes,
}

impl Shape {
    fn keys(self) -> u64 {
        match self {
            Self::Few => 1_000,
            Self::Many => 4_000_000,
            Self::Kubernetes => 300_000,
        }
    }

    async fn fill(self, primary: &Cluster) -> Result<()> {
        if self != Self::Kubernetes {
            return fill(primary, self.keys(), |_| (64, 0)).await;
        }
        let mut client = primary.client().await?;
        let mut leases = Vec::new();
        for _ in 0..LEASES {
            leases.push(client.lease_grant(3_600, None).await?.id());
        }
        let describe = |number: u64| {
            let number = usize::try_from(number).unwrap_or_default();
            let lease = number.is_multiple_of(10).then(|| leases[number / 10 % leases.len()]);
            (2_000 + number * 7_919 % 6_000, lease.unwrap_or_default())
        };
        fill(primary, self.keys(), describe).await
    }
}

pub(crate) async fn run(setup: &Setup, shape: Shape) -> Result<Large> {
    let (primary, mut standby) = clusters(setup.primary(Log::Default), setup.standby()).await?;
    eprintln!("large: filling a primary with {} keys", shape.keys());
    shape.fill(&primary).await?;
    // The first audit begins after a minute.
    let time = 3 * setup.load_for;
    let alone = slowest_put(&primary, async {
        tokio::time::sleep(time).await;
        Ok(())
    });
    let ((), slowest_put_alone_seconds) = alone.await?;
    seed(&primary, &mut standby, &[]).await?;
    standby.use_real_margins();
    let mut args = primary_args(&primary)?;
    let following = async {
        let began = tokio::time::Instant::now();
        let builder = tool::builder(Kind::Ordered, setup, &primary, &standby)?.args(&args);
        let (syncer, _) = Box::pin(attach_within(&primary, builder, WITHIN)).await?;
        eprintln!("large: `check` starts after {:.1?}", began.elapsed());
        let started = Instant::now();
        let before = cpu_seconds(&primary, &standby).await?;
        command("check", &standby, &as_strs(&args)).await?.assert_success()?;
        let took = started.elapsed().as_secs_f64();
        let after = cpu_seconds(&primary, &standby).await?;
        let [on_primary, on_standby] = [0, 1].map(|side| after[side] - before[side]);
        eprintln!(
            "large: `check` took {took:.1} s, and {on_primary:.1} and {on_standby:.1} CPU seconds \
             on the primary and the standby"
        );
        tokio::time::sleep_until(began + time).await;
        Ok((syncer, took))
    };
    let following = slowest_put(&primary, Box::pin(following));
    let ((mut syncer, check_seconds), slowest_put_seconds) = following.await?;
    wait_in_sync(&mut syncer, &primary).await?;
    args.extend(standby.ordered_args()?);
    let args = as_strs(&args);
    let forecast = report("switch", &standby, &[&args, &["--dry-run"][..]].concat()).await?;
    let report = report("switch", &standby, &[&args, &["--yes"][..]].concat()).await?;
    let steps = report["steps"].as_array().context("no steps")?;
    for step in steps {
        eprintln!("switch: {:.2} s  {}", number(&step["seconds"])?, step["what"]);
    }
    let attaching = steps.iter().find(|step| step["id"] == "keys-attached");
    Ok(Large {
        shape,
        keys: shape.keys(),
        slowest_put_alone_seconds,
        slowest_put_seconds,
        check_seconds,
        forecast_seconds: number(&forecast["pause_seconds"])?,
        pause_seconds: number(&report["seconds_without_writes"])?,
        attach_seconds: number(&attaching.context("no keys were attached")?["seconds"])?,
    })
}

async fn cpu_seconds(primary: &Cluster, standby: &Cluster) -> Result<[f64; 2]> {
    let name = "process_cpu_seconds_total";
    Ok([primary.metric(0, name).await?, standby.metric(0, name).await?])
}

fn number(value: &Value) -> Result<f64> {
    value.as_f64().context("the report lacks a number")
}

/// Puts a key periodically while `work` runs. Also returns the seconds that the slowest put took.
pub(crate) async fn slowest_put<T>(
    primary: &Cluster,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, f64)> {
    let mut client = primary.client().await?;
    let mut slowest = Duration::ZERO;
    let began = Instant::now();
    let putting = async {
        loop {
            let started = Instant::now();
            if let Err(error) = client.put("probe", "", None).await {
                return error;
            }
            let took = started.elapsed();
            let at = started - began;
            if took > SLOW {
                eprintln!("large: a put took {took:.0?}, after {at:.1?}");
            }
            slowest = slowest.max(took);
            tokio::time::sleep(PUT_EVERY).await;
        }
    };
    let done = tokio::select! {
        done = work => done?,
        error = putting => return Err(error.into()),
    };
    Ok((done, slowest.as_secs_f64()))
}
