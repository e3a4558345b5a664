//! Tests the diagnosis of wrong peer certificates against real members, before the learner is
//! added. `fast/tls` checks the wording of each diagnosis.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Authority, CertificateSpec, Cluster, Files, LEARNER, Login, REVOKED, Security, Syncer, Version,
    assert_wording, clusters, on,
};

use super::{V3_7, assert_waits, one_member, wait_streaming};

const HOUR: Duration = Duration::from_secs(3600);

fn valid() -> CertificateSpec {
    CertificateSpec::new(LEARNER, &["127.0.0.1"])
}

fn timestamp(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Certificates from the primary's own CA that members reject, each with the fact that identifies
/// its fault in the message.
fn rejected() -> [(CertificateSpec, String); 4] {
    let now = SystemTime::now();
    let expired = CertificateSpec { from: now - HOUR * 2, until: now - HOUR, ..valid() };
    let not_client = CertificateSpec { for_clients: false, ..valid() };
    let revoked = CertificateSpec { serial: REVOKED, ..valid() };
    let other_address = CertificateSpec::new(LEARNER, &["10.0.0.7"]);
    [
        (expired, timestamp(now - HOUR)),
        (other_address, "10.0.0.7".to_owned()),
        (not_client, "clientAuth".to_owned()),
        (revoked, "ABCDEF".to_owned()),
    ]
}

async fn assert_cannot_connect(syncer: &mut Syncer, fact: &str) -> Result<()> {
    assert_waits(syncer, "joining", "primary-unreachable", &[fact]).await.map(drop)
}

#[tokio::test]
async fn wrong_certificates_are_reported_before_the_learner_is_added() -> Result<()> {
    on(&[V3_7], check_wrong_certificates).await
}

/// One instance sees all the certificates, because it reloads the files.
async fn check_wrong_certificates(version: Version) -> Result<()> {
    let primary = Cluster::builder(version).secured(Login::Certificates);
    let standby = Cluster::builder(V3_7).secured(Login::Passwords);
    let (primary, standby) = clusters(primary, standby).await?;
    let security = primary.security().context("the primary is not secured")?;
    let builder = Syncer::builder(&primary, &standby)?;
    let early = CertificateSpec { from: SystemTime::now() + HOUR, ..valid() };
    // This case comes first: a certificate that is not yet valid does not replace a valid one.
    security.issue_like(&early, LEARNER)?;
    let mut syncer = builder.spawn()?;
    assert_cannot_connect(&mut syncer, &timestamp(early.from)).await?;
    for (spec, fact) in rejected() {
        security.issue_like(&spec, LEARNER)?;
        assert_cannot_connect(&mut syncer, &fact).await?;
    }
    let not_server = CertificateSpec { for_servers: false, ..valid() };
    security.issue_like(&not_server, LEARNER)?;
    let reason =
        assert_waits(&mut syncer, "joining", "own-certificate-unfit", &["serverAuth"]).await?;
    assert_wording("joining-own-certificate-unfit", &reason);
    check_untrusted_cas(security, &mut syncer).await?;
    security.issue_like(&valid(), LEARNER)?;
    assert_waits(&mut syncer, "joining", "learner-not-added", &[]).await?;
    primary.add_learner(&syncer.peer_url()).await?;
    wait_streaming(&mut syncer).await?;
    ensure!(syncer.status().await?["certificates"][0]["alarm"].is_null());
    Ok(())
}

/// Checks the message for a CA that the other side does not trust, in both directions.
async fn check_untrusted_cas(security: &Security, syncer: &mut Syncer) -> Result<()> {
    let untrusted = Authority::new("another CA")?;
    let directory = tempfile::tempdir()?;
    let Files { cert, key } = untrusted.issue(&valid(), directory.path(), LEARNER)?;
    let in_use = security.issue_like(&valid(), LEARNER)?;
    std::fs::copy(key, in_use.key)?;
    std::fs::copy(cert, in_use.cert)?;
    assert_cannot_connect(syncer, "\"another CA\"").await?;
    security.issue_like(&valid(), LEARNER)?;
    untrusted.write(&security.peer_ca_file())?;
    assert_cannot_connect(syncer, "\"CA of the cluster\"").await?;
    security.ca.write(&security.peer_ca_file())?;
    Ok(())
}

/// The message must suggest the other scheme.
#[tokio::test]
async fn wrong_url_scheme_is_reported_for_plain_and_tls_members() -> Result<()> {
    let (plain, secured) = clusters(V3_7, one_member().secured(Login::Certificates)).await?;
    let url = secured.peer_urls()[0].replace("https:", "http:");
    let mut syncer = Syncer::builder(&secured, &plain)?.primary_peer_urls(vec![url]).spawn()?;
    assert_cannot_connect(&mut syncer, "https://").await?;
    let url = plain.peer_urls()[0].replace("http:", "https:");
    let mut syncer = Syncer::builder(&plain, &secured)?
        .primary_peer_urls(vec![url])
        .args(["--peer-insecure-skip-tls-verify"])
        .spawn()?;
    assert_cannot_connect(&mut syncer, "http://").await
}
