//! Tests the renewal of etcd-syncer's certificates under load, and what happens when they expire.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    CertificateSpec, Cluster, LEARNER, Login, PATIENCE, Pair, SYNCER, Syncer, Version, eventually,
    wait_phase, wait_same_keys_and_values,
};
use serde_json::Value;

use crate::steady_load::SteadyLoad;

const RENEWALS: usize = 20;

async fn start_pair(args: &[&str]) -> Result<Pair> {
    let cluster = |version| {
        let cluster = Cluster::builder(version).members(3);
        cluster.secured(Login::Certificates)
    };
    let pair = Pair::builder(cluster(Version::V3_6), cluster(Version::V3_7));
    Box::pin(pair.args(args).start()).await
}

/// etcd-syncer's certificates for the primary and the standby.
struct Renewed {
    files: Vec<String>,
    expires: SystemTime,
}

impl Renewed {
    fn expires_unix(&self) -> Result<u64> {
        Ok(self.expires.duration_since(SystemTime::UNIX_EPOCH)?.as_secs())
    }

    /// Whether a message mentions one of the certificates and its expiry.
    fn is_mentioned_in(&self, message: &str) -> bool {
        let expiry = humantime::format_rfc3339_seconds(self.expires).to_string();
        message.contains(&expiry) && self.files.iter().any(|file| message.contains(file))
    }
}

/// Replaces etcd-syncer's certificates with ones that expire after `lifetime`.
fn renew(primary: &Cluster, standby: &Cluster, lifetime: Duration) -> Result<Renewed> {
    let expires = SystemTime::now() + lifetime;
    let mut files = Vec::new();
    for (cluster, name) in [(primary, LEARNER), (standby, SYNCER)] {
        let spec = CertificateSpec {
            // Warnings start a tenth of a certificate's lifetime before it expires.
            from: SystemTime::now() - Duration::from_hours(1),
            until: expires,
            ..CertificateSpec::new(name, &["127.0.0.1"])
        };
        let security = cluster.security().context("the cluster has no TLS")?;
        files.push(security.issue_like(&spec, name)?.cert.display().to_string());
    }
    Ok(Renewed { files, expires })
}

/// The values of one field of the certificates in `/status`, without nulls.
fn certificate_fields<'a>(status: &'a Value, field: &str) -> Vec<&'a Value> {
    let links = status["certificates"].as_array().into_iter().flatten();
    let values = links.map(|link| &link[field]);
    values.filter(|value| !value.is_null()).collect()
}

/// Waits until the instance reports the expiry of the new certificates, and returns its status.
async fn wait_reloaded(syncer: &mut Syncer, renewed: &Renewed) -> Result<Value> {
    let expected = Value::from(renewed.expires_unix()?);
    let is_reloaded = |status: &Value| certificate_fields(status, "expires") == [&expected; 2];
    let what = "the new certificates are used";
    syncer.wait_status(what, PATIENCE, is_reloaded).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_renewed_under_load() -> Result<()> {
    // Preserving revisions at this rate could itself cause warnings about lag.
    let Pair { mut syncer, primary, standby } =
        start_pair(&["--history=keep", "--revisions=any"]).await?;
    let load = SteadyLoad::start(primary, standby).await?;
    let round = load.start_round(0).await?;
    let before = syncer.log()?.len();
    for renewal in 1..=RENEWALS {
        let hours = Duration::from_secs(3_600 * u64::try_from(renewal)?);
        let renewed = renew(&load.primary, &load.standby, hours)?;
        wait_reloaded(&mut syncer, &renewed).await?;
        // Switching to the new certificates must not interrupt replication for long.
        let in_sync = |status: &Value| status["not_in_sync"].is_null();
        syncer.wait_status("in sync", PATIENCE, in_sync).await?;
    }
    let lag = load.settle(&round).await?;
    println!("{RENEWALS} renewals: maximum lag {lag} ms");
    let log = syncer.log()?.split_off(before);
    ensure!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
    load.stop_and_compare().await
}

/// Connections outlive their certificates, so without warnings the first symptom would be a failure
/// to reconnect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_is_reported_and_renewal_resumes_replication() -> Result<()> {
    let mut pair = start_pair(&[]).await?;
    let primary = &pair.primary;
    let standby = &pair.standby;
    let syncer = &mut pair.syncer;
    let renewed = renew(primary, standby, Duration::from_secs(20))?;
    let status = wait_reloaded(syncer, &renewed).await?;
    let expiry = "etcd_syncer_certificate_expiry_timestamp_seconds{link=\"peer\"}";
    ensure!(syncer.metric(expiry).await? <= renewed.expires_unix()? as f64);
    let are_both_reported = |alarms: &[&Value]| {
        let texts = alarms.iter().filter_map(|alarm| alarm.as_str());
        texts.filter(|text| renewed.is_mentioned_in(text)).count() == 2
    };
    let warnings = certificate_fields(&status, "alarm");
    ensure!(are_both_reported(&warnings), "no warnings: {status}");
    let is_expired = |status: &Value| {
        let alarms = certificate_fields(status, "alarm");
        are_both_reported(&alarms) && alarms.iter().all(|alarm| !warnings.contains(alarm))
    };
    let what = "alarms replace the warnings";
    syncer.wait_status(what, PATIENCE, is_expired).await?;
    eventually("the expiry is logged", PATIENCE, async || {
        let log = syncer.log()?;
        for level in ["WARN", "ERROR"] {
            let is_report = |line: &str| line.contains(level) && renewed.is_mentioned_in(line);
            ensure!(log.lines().any(is_report), "no {level}: {log}");
        }
        Ok(())
    })
    .await?;
    syncer.respawn()?;
    let is_blocked = |status: &Value| {
        renewed.is_mentioned_in(status["waiting_for"].as_str().unwrap_or_default())
    };
    let what = "the instance reports the expired certificate";
    syncer.wait_status(what, PATIENCE, is_blocked).await?;
    ensure!(syncer.get("/readyz").await?.status == 503);
    renew(primary, standby, Duration::from_secs(3_600))?;
    wait_phase(syncer, "streaming").await?;
    primary.client().await?.put("late", "", None).await?;
    wait_same_keys_and_values(primary, standby, PATIENCE).await
}
