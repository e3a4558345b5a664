//! Measures the ledger's cost on the standby: its size per key, and the additional bytes written.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{EventType, WatchOptions};
use etcd_syncer_harness::{Cluster, META_PREFIX, Version, attach, clusters};
use tokio::task::JoinHandle;

use crate::settings::{load_duration, sized};
use crate::snapshots::{Load, fill};

const KEYS: usize = 100_000;
const END: &str = "the end";

/// Sums the bytes put into the standby, by category (keys, ledger, checkpoint), until the key `END`
/// arrives.
async fn count_bytes(standby: &Cluster) -> Result<JoinHandle<BTreeMap<&'static str, u64>>> {
    let mut client = standby.client().await?;
    let options = WatchOptions::new().with_all_keys();
    let mut stream = client.watch("", Some(options)).await?;
    Ok(tokio::spawn(async move {
        let mut totals = BTreeMap::new();
        while let Ok(Some(response)) = stream.message().await {
            let puts = response.events().iter();
            let puts = puts.filter(|event| event.event_type() == EventType::Put);
            for kv in puts.filter_map(|event| event.kv()) {
                let what = match kv.key().strip_prefix(META_PREFIX) {
                    None if kv.key() == END.as_bytes() => return totals,
                    None => "keys",
                    Some(name) if name.ends_with(b"/checkpoint") => "checkpoint",
                    Some(_) => "ledger",
                };
                *totals.entry(what).or_default() += (kv.key().len() + kv.value().len()) as u64;
            }
        }
        totals
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ledger_writes_less_than_half_as_much_as_the_keys() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    fill(&primary, KEYS).await?;
    let syncer = attach(&primary, &standby, &[]).await?;
    let state = &syncer.status().await?["primary_state"];
    println!("after a snapshot: {state}");
    let counting = count_bytes(&standby).await?;
    let load = Load::start(&primary, 2_000, KEYS);
    tokio::time::sleep(load_duration(sized(90, 30))?).await;
    let writes = load.stop().await?;
    primary.client().await?.put(END, "", None).await?;
    let totals = tokio::time::timeout(Duration::from_secs(30), counting).await??;
    let state = &syncer.status().await?["primary_state"];
    println!("after {writes} puts: {state}");
    let of = |what: &str| totals.get(what).copied().unwrap_or(0) as f64;
    let keys = of("keys");
    ensure!(keys > 0.0, "no keys were replicated");
    let percent = |what: &str| 100.0 * of(what) / keys;
    println!(
        "written: {:.1} MiB of keys; {:.1} % more for the ledger, {:.1} % for the checkpoint",
        keys / 1048576.0,
        percent("ledger"),
        percent("checkpoint"),
    );
    let bytes = state["ledger_bytes"].as_u64().context("no size")?;
    println!("{:.1} bytes in the ledger for each key", bytes as f64 / KEYS as f64);
    ensure!(percent("ledger") < 50.0, "the ledger wrote more than half as much as the keys");
    Ok(())
}
