//! Tests production-like clusters with three members, TLS and auth, and the diagnosis of TLS
//! errors.

use std::ffi::OsStr;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Login::{Both, Certificates, Passwords};
use etcd_syncer_harness::{
    Authority, Capture as _, CertificateSpec, Cluster, Files, Login, PATIENCE, Pair, Version,
    binary, cases, eventually, free_port, on, wait_same_keys_and_values,
};

/// Replicates between two secured three-member clusters, which exercises every kind of connection.
/// Only the first login method runs by default, and the tests below cover each one.
pub(crate) async fn replicate(version: Version, logins: &[Login]) -> Result<()> {
    for login in cases(logins) {
        let cluster = || Cluster::builder(version).members(3).secured(*login);
        let replicated = async {
            let pair = Pair::start(cluster(), cluster()).await?;
            eventually("the primary accepts a write", PATIENCE, async || {
                Ok(pair.primary.client_of(0).await?.put("a", "b", None).await?)
            })
            .await?;
            let same = wait_same_keys_and_values(&pair.primary, &pair.standby, PATIENCE).await;
            same.with_context(|| pair.syncer.log().unwrap_or_default())
        };
        Box::pin(replicated).await.with_context(|| format!("{login:?}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_3_4_clusters_are_replicated() -> Result<()> {
    replicate(Version::V3_4, &[Certificates, Passwords, Both]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_3_5_clusters_are_replicated() -> Result<()> {
    replicate(Version::V3_5, &[Passwords, Both, Certificates]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_3_6_clusters_are_replicated() -> Result<()> {
    replicate(Version::V3_6, &[Both, Certificates, Passwords]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_3_7_clusters_are_replicated() -> Result<()> {
    replicate(Version::V3_7, &[Certificates, Passwords, Both]).await
}

/// The self-signed certificates of `--peer-auto-tls` cannot be verified.
#[tokio::test]
async fn primary_with_peer_auto_tls_is_replicated() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let primary = Cluster::builder(version).peer_auto_tls();
        let pair = Pair::start(primary, Version::V3_7).await?;
        pair.wait_same().await?;
        let status = pair.syncer.status().await?;
        ensure!(status["certificates"][0]["is_verified"] == false, "{status}");
        Ok(())
    })
    .await
}

/// Runs `resync` against `endpoint`, requires it to fail, and returns its error message.
async fn resync_error(endpoint: &str, args: &[String]) -> Result<String> {
    let mut resync = tokio::process::Command::new(binary());
    let resync = resync.args(["resync", "--standby-endpoints", endpoint]);
    let output = resync.args(args).capture().await?;
    output.assert_failure()?;
    Ok(output.stderr)
}

fn certificate(ca: &Authority, directory: &tempfile::TempDir) -> Result<[String; 2]> {
    let spec = CertificateSpec::new("etcd-syncer", &["127.0.0.1"]);
    let Files { cert, key } = ca.issue(&spec, directory.path(), "client")?;
    let cert = cert.display();
    let key = key.display();
    Ok([format!("--standby-cert={cert}"), format!("--standby-key={key}")])
}

/// etcd tells a client little about why it closes a connection, and even that is sometimes lost.
async fn rejections_are_explained(version: Version, login: Login) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let untrusted = certificate(&Authority::new("another CA")?, &directory)?;
    let standby = Cluster::builder(version).secured(login).start().await?;
    let security = standby.security().context("the standby is not secured")?;
    let cacert = format!("--standby-cacert={}", security.ca_file());
    let endpoint = standby.endpoints();
    let address = standby.client_address(0)?;
    let (without_certificate, with_untrusted) = match login {
        Passwords => {
            (vec!["--standby-user", "--standby-password-file"], vec!["--client-cert-auth"])
        }
        Certificates | Both | Login::ProductionPrimary | Login::ProductionStandby => {
            (vec![address.as_str(), "--standby-cert"], vec!["\"another CA\""])
        }
    };
    let cases = [
        (
            vec![cacert.clone(), "--standby-server-name=x.example".to_owned()],
            vec![address.as_str(), "127.0.0.1, localhost", "x.example"],
        ),
        (vec![cacert.clone()], without_certificate),
        ([&[cacert][..], &untrusted].concat(), with_untrusted),
    ];
    // Repeat each case, because the part that is lost varies between attempts.
    for (args, facts) in cases.iter().cycle().take(9) {
        let error = resync_error(&endpoint, args).await?;
        ensure!(facts.iter().all(|fact| error.contains(fact)), "no {facts:?} in {error}");
    }
    let error = resync_error(&endpoint.replace("https://", "http://"), &[]).await?;
    ensure!(error.contains(&address) && error.contains("https://"), "{error}");
    Ok(())
}

#[tokio::test]
async fn tls_rejection_by_a_3_4_standby_is_explained() -> Result<()> {
    rejections_are_explained(Version::V3_4, Certificates).await
}

#[tokio::test]
async fn tls_rejection_by_a_3_7_standby_is_explained() -> Result<()> {
    rejections_are_explained(Version::V3_7, Certificates).await
}

#[tokio::test]
async fn login_rejection_by_the_standby_is_explained() -> Result<()> {
    rejections_are_explained(Version::V3_7, Passwords).await
}

#[tokio::test]
async fn the_status_address_speaks_tls_if_it_has_a_certificate() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let ca = Authority::new("CA of the status")?;
    let ca_file = directory.path().join("ca.crt");
    ca.write(&ca_file)?;
    let spec = CertificateSpec::new("status", &["127.0.0.1"]);
    let Files { cert, key } = ca.issue(&spec, directory.path(), "status")?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let unused = || anyhow::Ok(format!("http://127.0.0.1:{}", free_port()?));
    let peer_url = unused()?;
    let program = || tokio::process::Command::new(binary());
    let mut running = program();
    running
        .args(["run", "--primary-peer-urls", &unused()?, "--standby-endpoints", &unused()?])
        .args(["--listen-peer-url", &peer_url, "--advertise-peer-url", &peer_url])
        .args(["--listen-status", &address])
        .arg("--data-dir")
        .arg(directory.path().join("data"))
        .args([OsStr::new("--status-cert-file"), cert.as_os_str()])
        .args([OsStr::new("--status-key-file"), key.as_os_str()]);
    let _running = running.kill_on_drop(true).spawn()?;
    let query = async |args: &[&OsStr]| {
        let mut query = program();
        let output = query.args(["status", "--json", "--listen-status", &address]).args(args);
        output.capture().await
    };
    let trusting = [OsStr::new("--cacert"), ca_file.as_os_str()];
    eventually("a status over TLS", PATIENCE, async || {
        let response = query(&trusting).await?;
        let status = response.json()?;
        ensure!(status["not_in_sync"].is_string(), "{status}");
        Ok(())
    })
    .await?;
    let plain = query(&[]).await?;
    plain.assert_failure()?;
    let error = plain.stderr;
    ensure!(error.contains("--cacert"), "{error}");
    Ok(())
}
