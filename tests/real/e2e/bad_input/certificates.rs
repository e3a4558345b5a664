//! Tests the diagnosis of wrong peer certificates against real members, before the learner is
//! added.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};

use super::{assert_waits, one_member, wait_streaming};
use crate::harness::{
    Authority, CertificateSpec, Cluster, Files, LEARNER, Login, REVOKED, Security, Syncer, Version,
    on,
};

const HOUR: Duration = Duration::from_secs(3600);

fn good() -> CertificateSpec {
    CertificateSpec::new(LEARNER, &["127.0.0.1"])
}

/// Invalid certificates from the primary's own CA, each with the expected message.
fn wrong() -> Vec<(CertificateSpec, &'static str)> {
    let now = SystemTime::now();
    let expired = CertificateSpec {
        from: now - HOUR * 2,
        until: now - HOUR,
        ..good()
    };
    let not_client = CertificateSpec {
        for_clients: false,
        ..good()
    };
    let not_server = CertificateSpec {
        for_servers: false,
        ..good()
    };
    let revoked = CertificateSpec {
        serial: REVOKED,
        ..good()
    };
    vec![
        (expired, "expired at"),
        (
            CertificateSpec::new(LEARNER, &["10.0.0.7"]),
            "is for 10.0.0.7, but this host connects from 127.0.0.1",
        ),
        (
            not_client,
            "is not valid for a client; hint: issue a certificate with clientAuth",
        ),
        (
            revoked,
            "check whether its serial number, ABCDEF, is in that host's revocation list",
        ),
        (
            not_server,
            "members would reject this learner: etcd-syncer's certificate",
        ),
    ]
}

#[tokio::test]
async fn wrong_certificates_are_reported_before_the_learner_is_added() -> Result<()> {
    on(&[Version::V3_7], name_wrong_certificates).await
}

/// One instance sees all the certificates, because it reloads the files.
async fn name_wrong_certificates(version: Version) -> Result<()> {
    let primary = Cluster::builder(version);
    let primary = primary.secured(Login::Certificates);
    let (primary, standby) = tokio::try_join!(primary.start(), one_member().start())?;
    let security = primary.security().expect("it is secured");
    let builder = Syncer::builder(&primary, &standby)?;
    let early = CertificateSpec {
        from: SystemTime::now() + HOUR,
        ..good()
    };
    // This case comes first: a certificate that is not yet valid does not replace a valid one.
    security.issue_like(&early, LEARNER)?;
    let mut syncer = builder.spawn()?;
    let words = ["etcd-syncer's certificate", "is not valid before"];
    assert_waits(&mut syncer, "joining", &words).await?;
    for (wanted, words) in wrong() {
        security.issue_like(&wanted, LEARNER)?;
        assert_waits(&mut syncer, "joining", &[words]).await?;
    }
    name_strangers(security, &mut syncer).await?;
    security.issue_like(&good(), LEARNER)?;
    assert_waits(&mut syncer, "joining", &["member add"]).await?;
    primary.add_learner(&syncer.peer_url()).await?;
    wait_streaming(&mut syncer).await?;
    ensure!(syncer.status().await?["certificates"][0]["alarm"].is_null());
    Ok(())
}

/// Checks the message for a CA that the other side does not trust, in both directions.
async fn name_strangers(security: &Security, syncer: &mut Syncer) -> Result<()> {
    let stranger = Authority::new("another CA")?;
    let directory = tempfile::tempdir()?;
    let Files { cert, key } = stranger.issue(&good(), directory.path(), LEARNER)?;
    let ours = security.issue_like(&good(), LEARNER)?;
    std::fs::copy(key, ours.key)?;
    std::fs::copy(cert, ours.cert)?;
    assert_waits(syncer, "joining", &["make that host trust \"another CA\""]).await?;
    security.issue_like(&good(), LEARNER)?;
    stranger.write(&security.peer_ca_file())?;
    let words = ["is signed by \"CA of the cluster\", which is not among the CAs in"];
    assert_waits(syncer, "joining", &words).await?;
    security.ca.write(&security.peer_ca_file())?;
    Ok(())
}

#[tokio::test]
async fn wrong_url_scheme_is_reported_for_plain_and_tls_members() -> Result<()> {
    let secured = one_member().secured(Login::Certificates);
    let (plain, secured) = tokio::try_join!(one_member().start(), secured.start())?;
    let other = |primary: &Cluster, from: &str, to: &str| {
        let urls = primary.peer_urls();
        urls.iter()
            .map(|url| url.replace(from, to))
            .collect::<Vec<_>>()
    };
    let urls = other(&secured, "https:", "http:");
    let mut syncer = Syncer::builder(&secured, &plain)?
        .primary_peer_urls(urls)
        .spawn()?;
    assert_waits(
        &mut syncer,
        "joining",
        &["uses TLS; hint: use https:// in its URL"],
    )
    .await?;
    let urls = other(&plain, "http:", "https:");
    let mut syncer = Syncer::builder(&plain, &secured)?
        .primary_peer_urls(urls)
        .args(["--peer-insecure-skip-tls-verify"])
        .spawn()?;
    assert_waits(
        &mut syncer,
        "joining",
        &["uses plain HTTP; hint: use http:// in its URL"],
    )
    .await?;
    Ok(())
}
