//! Tests that `/readyz`, `/insync` and the metrics report the true state of the stream.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use etcd_client::Client;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_harness::{PATIENCE, Syncer, Version, clusters, eventually};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;

async fn assert_response(syncer: &Syncer, path: &str, code: u16, text: &str) -> Result<()> {
    let response = syncer.get(path).await?;
    ensure!(response.status == code, "{path} returned {response:?}");
    ensure!(response.body.contains(text), "{path} returned {response:?}");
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
    let guide = include_str!("../../../../docs/reference/metrics.md");
    let metrics = syncer.metrics().await?;
    let served = metrics.lines().filter_map(|line| {
        let name = line.strip_prefix("# TYPE ")?.split(' ').next()?;
        name.starts_with("etcd_syncer_").then_some(name)
    });
    let served: BTreeSet<&str> = served.collect();
    let listed = guide.lines().filter_map(|line| {
        let name = line.strip_prefix("| `")?.split('`').next()?;
        let is_of_tls = name.contains("certificate") || name.contains("link");
        // This instance has no TLS, named sites or --application-endpoint.
        (!is_of_tls && !name.ends_with("site_info") && !name.contains("application_endpoint"))
            .then_some(name)
    });
    let listed: BTreeSet<&str> = listed.collect();
    ensure!(served == listed, "served {served:?}\nlisted {listed:?}");
    ensure!(metrics.contains("\nprocess_cpu_seconds_total "));
    Ok(())
}

/// Asserts that the log starts with the version and commit, and mentions a retired option only
/// once.
fn assert_log_start(syncer: &Syncer) -> Result<()> {
    let log = syncer.log()?;
    let first = log.lines().next().unwrap_or_default();
    ensure!(first.contains("version=") && first.contains("commit="), "{log}");
    let retired = log.lines().filter(|line| line.contains("redis-server"));
    ensure!(retired.count() == 1, "{log}");
    Ok(())
}

#[tokio::test]
async fn in_sync_is_verified_by_revision_and_a_mismatch_halts() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_7, Version::V3_7).await?;
    let endpoints = primary.endpoints();
    let builder = Syncer::builder(&primary, &standby)?.args(["--primary-endpoints", &endpoints]);
    let builder = builder.env("ETCD_SYNCER_REDIS_SERVER", "redis:6379");
    let url = builder.peer_url();
    let mut syncer = builder.spawn()?;
    let joining = syncer
        .wait_status("the instance waits to be added", PATIENCE, |status| {
            status["phase"] == "joining" && status["waiting_for_id"] == "learner-not-added"
        })
        .await?;
    ensure!(joining["lag"]["unknown"].is_string(), "{joining}");
    ensure!(joining["lag"]["entries"] == 1, "{joining}");
    assert_response(&syncer, "/insync", 503, "joining").await?;

    primary.add_learner(&url).await?;
    primary.client().await?.put("key", "value", None).await?;
    eventually("revision 2 is verified", PATIENCE, async || {
        let status = syncer.status().await?;
        ensure!(status["proof"]["revision"] == 2, "{status}");
        let member = status["proof"]["member"].as_str().unwrap_or_default();
        assert_response(&syncer, "/insync", 200, member).await?;
        assert_response(&syncer, "/readyz", 200, "ok").await?;
        ensure!(syncer.metric("etcd_syncer_in_sync").await? >= 1.0);
        Ok(())
    })
    .await?;
    // Some metrics appear only after the keys have been counted twice.
    eventually("the metrics of the guide", PATIENCE, async || metrics_are_listed(&syncer).await)
        .await?;
    assert_log_start(&syncer)?;
    let revision = syncer.metric("etcd_syncer_primary_revision");
    ensure!((2.0..3.0).contains(&revision.await?));

    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await?;
    miscount(&mut standby.client().await?).await?;
    syncer.respawn()?;
    let halted = syncer.wait_status("a halt", PATIENCE, |status| {
        assert_not_in_sync(status);
        status["phase"] == "halted"
    });
    let halted = halted.await?;
    let reason = halted["halted"]["reason"].as_str().unwrap_or_default();
    ensure!(halted["halted"]["id"] == "revision-mismatch", "{halted}");
    for text in ["revision 2", "revision 1", "`etcd-syncer resync --standby-endpoints="] {
        ensure!(reason.contains(text), "{reason}");
    }
    assert_response(&syncer, "/insync", 503, reason).await?;
    assert_response(&syncer, "/readyz", 503, reason).await
}

fn assert_not_in_sync(status: &serde_json::Value) {
    assert!(!status["not_in_sync"].is_null(), "reported as in sync: {status}");
}
