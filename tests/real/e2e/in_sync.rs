//! Tests that `/readyz`, `/insync` and the metrics report the true state of the stream.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::Client;
use etcd_syncer::etcd::ids::Revision;
use etcd_syncer::ledger::checkpoint::Checkpoint;
use etcd_syncer::pipeline::reserved;

use crate::harness::{Cluster, Syncer, Version, eventually};

const SOON: Duration = Duration::from_secs(20);

async fn answers(syncer: &Syncer, path: &str, code: u16, words: &str) -> Result<()> {
    let response = syncer.get(path).await?;
    ensure!(response.status == code, "{path} answers {response:?}");
    ensure!(response.body.contains(words), "{path} answers {response:?}");
    Ok(())
}

/// Lowers the revision in the checkpoint by one, as a wrongly evaluated entry would.
async fn miscount(standby: &mut Client) -> Result<()> {
    let key = reserved::checkpoint_key("test");
    let stored = standby.get(key.as_ref(), None).await?;
    let mut checkpoint = Checkpoint::decode(stored.kvs()[0].value())?;
    checkpoint.revision = Revision(checkpoint.revision.0 - 1);
    standby.put(key.as_ref(), checkpoint.encode(), None).await?;
    Ok(())
}

/// Asserts that the served metrics are those in the guide, except for the metrics of TLS
/// connections.
async fn metrics_are_listed(syncer: &Syncer) -> Result<()> {
    let guide = include_str!("../../../docs/metrics.md");
    let metrics = syncer.metrics().await?;
    let served = metrics.lines().filter_map(|line| {
        let name = line.strip_prefix("# TYPE ")?.split(' ').next()?;
        name.starts_with("etcd_syncer_").then_some(name)
    });
    let served: BTreeSet<&str> = served.collect();
    let listed = guide.lines().filter_map(|line| {
        let name = line.strip_prefix("| `")?.split('`').next()?;
        let is_of_tls = name.contains("certificate") || name.contains("link");
        (!is_of_tls).then_some(name)
    });
    let listed: BTreeSet<&str> = listed.collect();
    ensure!(served == listed, "served {served:?}\nlisted {listed:?}");
    ensure!(metrics.contains("\nprocess_cpu_seconds_total "));
    Ok(())
}

/// Asserts that the log starts with the version and commit, and mentions a retired option only
/// once.
fn log_begins_well(syncer: &Syncer) -> Result<()> {
    let log = syncer.log()?;
    let first = log.lines().next().unwrap_or_default();
    ensure!(
        first.contains("version=") && first.contains("commit="),
        "{log}"
    );
    let retired = log
        .lines()
        .filter(|line| line.contains("standby-lease-ttl"));
    ensure!(retired.count() == 1, "{log}");
    Ok(())
}

#[tokio::test]
async fn in_sync_is_verified_by_revision_and_a_mismatch_halts() -> Result<()> {
    let one = || Cluster::builder(Version::V3_7);
    let (primary, standby) = tokio::try_join!(one().start(), one().start())?;
    let endpoints = primary.endpoints();
    let builder = Syncer::builder(&primary, &standby)?.args(["--primary-endpoints", &endpoints]);
    let builder = builder.env("ETCD_SYNCER_STANDBY_LEASE_TTL", "24h");
    let url = builder.peer_url();
    let mut syncer = builder.spawn()?;
    let joining = syncer
        .wait_status("it waits to be added", SOON, |s| s["phase"] == "joining")
        .await?;
    ensure!(joining["lag"]["unknown"].is_string(), "{joining}");
    ensure!(joining["lag"]["entries"] == 1, "{joining}");
    answers(&syncer, "/insync", 503, "no: joining: ").await?;

    primary.add_learner(&url).await?;
    primary.client().await?.put("key", "value", None).await?;
    eventually("it is proven", SOON, async || {
        answers(&syncer, "/insync", 200, "had the standby's revision 2").await
    })
    .await?;
    answers(&syncer, "/readyz", 200, "ok").await?;
    ensure!(syncer.metric("etcd_syncer_in_sync").await? >= 1.0);
    // Some metrics appear only after the keys have been counted twice.
    eventually("the metrics of the guide", SOON, async || {
        metrics_are_listed(&syncer).await
    })
    .await?;
    log_begins_well(&syncer)?;
    let revision = syncer.metric("etcd_syncer_primary_revision");
    ensure!((2.0..3.0).contains(&revision.await?));

    syncer.terminate()?;
    syncer.wait_exit(SOON).await?;
    miscount(&mut standby.client().await?).await?;
    syncer.respawn()?;
    let halted = syncer.wait_status("it halts", SOON, |status| {
        ensure_honest(status);
        status["phase"] == "halted"
    });
    let halted = halted.await?;
    let reason = halted["halted"]["reason"].as_str().unwrap_or_default();
    for words in [
        "has revision 2, but the replicated entries produce revision 1",
        "`etcd-syncer resync --standby-endpoints=",
    ] {
        ensure!(reason.contains(words), "{reason}");
    }
    answers(&syncer, "/insync", 503, reason).await?;
    answers(&syncer, "/readyz", 503, reason).await
}

fn ensure_honest(status: &serde_json::Value) {
    assert!(
        !status["not_in_sync"].is_null(),
        "in sync, it says: {status}"
    );
}
