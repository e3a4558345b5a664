//! Tests the renewal of etcd-syncer's certificates under load, and what happens when they expire.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};

use crate::harness::{
    CertificateSpec, Cluster, LEARNER, Login, SYNCER, Security, Syncer, Version, attach,
    eventually, wait_phase,
};
use crate::steady_load::SteadyLoad;

const RENEWALS: usize = 20;
const SOON: Duration = Duration::from_secs(60);

async fn clusters() -> Result<(Cluster, Cluster)> {
    let cluster = |version| {
        let cluster = Cluster::builder(version).members(3);
        cluster.secured(Login::Certificates).start()
    };
    tokio::try_join!(cluster(Version::V3_6), cluster(Version::V3_7))
}

fn security(cluster: &Cluster) -> &Security {
    cluster.security().expect("it is secured")
}

/// Replaces etcd-syncer's certificates for the primary and the standby with ones that are `valid`
/// from now. Returns their expiry as a Unix timestamp.
fn renew(primary: &Cluster, standby: &Cluster, valid: Duration) -> Result<u64> {
    let wanted = |name| CertificateSpec {
        from: SystemTime::now() - Duration::from_secs(60),
        until: SystemTime::now() + valid,
        ..CertificateSpec::new(name, &["127.0.0.1"])
    };
    security(primary).issue_like(&wanted(LEARNER), LEARNER)?;
    security(standby).issue_like(&wanted(SYNCER), SYNCER)?;
    let until = wanted(SYNCER)
        .until
        .duration_since(SystemTime::UNIX_EPOCH)?;
    Ok(until.as_secs())
}

/// Waits until the instance reports that its certificates expire at `until`.
async fn taken(syncer: &mut Syncer, until: u64) -> Result<()> {
    let what = "the new certificates are used";
    let status = syncer.wait_status(what, SOON, |status| {
        let links = status["certificates"].as_array();
        let ends = links
            .into_iter()
            .flatten()
            .map(|link| link["expires"].as_u64());
        ends.flatten().all(|end| end.abs_diff(until) <= 2)
    });
    status.await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_renewed_under_load() -> Result<()> {
    let (primary, standby) = clusters().await?;
    let mut syncer = attach(&primary, &standby, &["--history=keep"]).await?;
    let world = SteadyLoad::new(primary, standby).await?;
    let round = world.begin(0).await?;
    let before = syncer.log()?.len();
    for renewal in 1..=RENEWALS {
        let hours = Duration::from_secs(3_600 * u64::try_from(renewal)?);
        let until = renew(&world.primary, &world.standby, hours)?;
        taken(&mut syncer, until).await?;
        // Switching to the new certificates must not interrupt replication for long.
        let in_sync = |status: &serde_json::Value| status["not_in_sync"].is_null();
        syncer.wait_status("it is in sync", SOON, in_sync).await?;
    }
    let took = world.settle(&round).await?;
    println!("{RENEWALS} renewals: changes took {took} ms at most");
    let log = syncer.log()?.split_off(before);
    ensure!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
    world.end().await
}

/// Connections outlive their certificates, so without warnings the first symptom would be a failure
/// to reconnect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_is_reported_and_renewal_resumes_replication() -> Result<()> {
    let (primary, standby) = clusters().await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let soon = Duration::from_secs(20);
    let until = renew(&primary, &standby, soon)?;
    taken(&mut syncer, until).await?;
    let expiry = "etcd_syncer_certificate_expiry_timestamp_seconds{link=\"peer\"}";
    ensure!(syncer.metric(expiry).await? <= until as f64);
    let alarm = |word: &'static str| {
        move |status: &serde_json::Value| {
            let links = status["certificates"].as_array();
            let alarms = links
                .into_iter()
                .flatten()
                .map(|link| link["alarm"].as_str());
            alarms
                .flatten()
                .filter(|alarm| alarm.contains(word))
                .count()
                == 2
        }
    };
    syncer
        .wait_status("a warning", SOON, alarm("expires at"))
        .await?;
    syncer
        .wait_status("an alarm", SOON, alarm("expired at"))
        .await?;
    eventually("the log says so", SOON, async || {
        let log = syncer.log()?;
        ensure!(log.contains("WARN") && log.contains("ERROR"), "{log}");
        Ok(())
    })
    .await?;
    syncer.respawn()?;
    syncer
        .wait_status("it says what it waits for", SOON, |status| {
            let why = status["waiting_for"].as_str().unwrap_or_default();
            why.contains("etcd-syncer's certificate") && why.contains("expired at")
        })
        .await?;
    ensure!(syncer.get("/readyz").await?.status == 503);
    renew(&primary, &standby, Duration::from_secs(3_600))?;
    wait_phase(&mut syncer, "streaming").await?;
    primary.client().await?.put("late", "", None).await?;
    crate::harness::wait_same_keys_and_values(&primary, &standby, SOON).await
}
