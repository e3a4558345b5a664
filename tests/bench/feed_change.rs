//! The benchmark's "feed-change" part: how long a put takes on the primary while the archive changes
//! from the log to a watch, which includes a base.

use std::time::Duration;

use anyhow::Result;
use etcd_syncer_harness::{Archive, PATIENCE, clusters, fill, seed, wait_in_sync};
use serde::Serialize;
use serde_json::Value;

use crate::large::slowest_put;
use crate::setup::{Log, Setup};

/// Longer than the change takes.
const OBSERVED: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct FeedChange {
    pub(crate) keys: u64,
    pub(crate) slowest_put_alone_seconds: f64,
    pub(crate) slowest_put_seconds: f64,
}

pub(crate) async fn run(setup: &Setup) -> Result<FeedChange> {
    let (primary, mut standby) = clusters(setup.primary(Log::Default), setup.standby()).await?;
    let keys = setup.conditions.keys;
    fill(&primary, keys, |_| (setup.conditions.value_bytes, 0)).await?;
    let idling = async {
        tokio::time::sleep(OBSERVED).await;
        Ok(())
    };
    let ((), slowest_put_alone_seconds) = slowest_put(&primary, idling).await?;

    seed(&primary, &mut standby, &[]).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, Some(&standby), &[]).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    let changing = async {
        let end = tokio::time::Instant::now() + OBSERVED;
        standby.kill_all()?;
        syncer.wait_logged("archive-watch-started").await?;
        let is_restorable = |status: &Value| status["archive"]["problem"].is_null();
        syncer.wait_status("the watch is restorable", PATIENCE, is_restorable).await?;
        tokio::time::sleep_until(end).await;
        Ok(())
    };
    let ((), slowest_put_seconds) = slowest_put(&primary, Box::pin(changing)).await?;
    Ok(FeedChange { keys, slowest_put_alone_seconds, slowest_put_seconds })
}
