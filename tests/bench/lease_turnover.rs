//! The benchmark's "lease-turnover" part: the pause of a switchover with many leases, each with one
//! key, while some of them end and others begin, as in a service registry.

use std::time::Duration;

use anyhow::{Context, Result};
use etcd_client::{Client, LeaseGrantOptions, PutOptions};
use etcd_syncer_harness::{
    as_strs, attach_within, clusters, command, fill, primary_args, report, seed, wait_in_sync,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use crate::setup::{Log, Setup};
use crate::tool::{self, Kind};

const LEASES: u32 = 50_000;
/// The runs alternate, because the pause varies from one to the next.
const TURNOVERS: [u32; 6] = [0, 100, 0, 100, 0, 100];
const TTL: i64 = 3_600;
const IN_FLIGHT: usize = 64;
const WITHIN: Duration = Duration::from_secs(120);

#[derive(Debug, Serialize)]
pub(crate) struct Pause {
    pub(crate) leases: u32,
    pub(crate) turnover_per_second: u32,
    pub(crate) forecast_seconds: f64,
    pub(crate) seconds: f64,
}

pub(crate) async fn run(setup: &Setup) -> Result<Vec<Pause>> {
    let mut pauses = Vec::new();
    for turnover in TURNOVERS {
        eprintln!("lease-turnover: {turnover} of {LEASES} leases end each second");
        pauses.push(Box::pin(measure(setup, turnover)).await?);
    }
    Ok(pauses)
}

async fn measure(setup: &Setup, turnover_per_second: u32) -> Result<Pause> {
    let (primary, mut standby) = clusters(setup.primary(Log::Default), setup.standby()).await?;
    let client = primary.client().await?;
    let grants = stream::iter(1..=LEASES).map(|id| grant(client.clone(), id));
    grants.buffer_unordered(IN_FLIGHT).try_collect::<()>().await?;
    fill(&primary, LEASES.into(), |number| (64, number.cast_signed() + 1)).await?;
    seed(&primary, &mut standby, &[]).await?;
    standby.use_real_margins();
    let mut args = primary_args(&primary)?;
    let builder = tool::builder(Kind::Ordered, setup, &primary, &standby)?.args(&args);
    let (mut syncer, _) = Box::pin(attach_within(&primary, builder, WITHIN)).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    args.extend(standby.ordered_args()?);
    let args = as_strs(&args);

    let switching = async {
        let forecast = report("switch", &standby, &[&args, &["--dry-run"][..]].concat()).await?;
        let args = [&args, &["--yes", "--json"][..]].concat();
        let report = command("switch", &standby, &args).await?.opened_report()?;
        for step in report["steps"].as_array().context("no steps")? {
            let seconds = step["seconds"].as_f64().context("no time")?;
            eprintln!("switch: {seconds:.2} s  {}", step["what"]);
        }
        eprintln!("switch: clients: {}", report["clients"]);
        Ok(Pause {
            leases: LEASES,
            turnover_per_second,
            forecast_seconds: forecast["pause_seconds"].as_f64().context("no forecast")?,
            seconds: report["seconds_without_writes"].as_f64().context("no pause")?,
        })
    };
    let turning = async {
        if turnover_per_second > 0 {
            replace_leases(&client, turnover_per_second).await?;
        }
        std::future::pending().await
    };
    tokio::select! {
        pause = Box::pin(switching) => pause,
        failed = turning => failed,
    }
}

async fn grant(mut client: Client, id: u32) -> Result<(), etcd_client::Error> {
    let options = LeaseGrantOptions::new().with_id(id.into());
    client.lease_grant(TTL, Some(options)).await.map(drop)
}

/// Revokes the oldest lease and grants a new one with a key, until the primary is frozen.
async fn replace_leases(client: &Client, per_second: u32) -> Result<(), etcd_client::Error> {
    let began = tokio::time::Instant::now();
    let replacements = stream::iter(1..=LEASES).map(|oldest| {
        let mut client = client.clone();
        async move {
            tokio::time::sleep_until(began + Duration::from_secs(oldest.into()) / per_second).await;
            client.lease_revoke(oldest.into()).await?;
            let new = LEASES + oldest;
            grant(client.clone(), new).await?;
            let options = PutOptions::new().with_lease(new.into());
            let put = client.put(format!("new/{new}"), vec![b'v'; 64], Some(options));
            put.await.map(drop)
        }
    });
    match replacements.buffered(IN_FLIGHT).try_collect().await {
        Err(etcd_client::Error::GRpcStatus(status))
            if ["corrupt cluster", "space exceeded"]
                .iter()
                .any(|text| status.message().contains(text)) =>
        {
            Ok(())
        }
        result => result,
    }
}
