//! Tests production-like clusters with three members, TLS and auth, and the diagnosis of TLS
//! errors.

use std::ffi::OsStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::{
    Authority, CertificateSpec, Cluster, Files, Login, Version, attach, binary, cases, eventually,
    free_port, on, wait_same_keys_and_values,
};

/// Replicates between two secured three-member clusters, which exercises every kind of connection.
async fn replicate(version: Version, login: Login) -> Result<()> {
    let cluster = || Cluster::builder(version).members(3).secured(login);
    let (primary, standby) = tokio::try_join!(cluster().start(), cluster().start())?;
    let syncer = attach(&primary, &standby, &[]).await?;
    primary.client_of(0).await?.put("a", "b", None).await?;
    let same = wait_same_keys_and_values(&primary, &standby, Duration::from_secs(60)).await;
    same.map_err(|error| error.context(syncer.log().unwrap_or_default()))
}

/// Covers each etcd version and each login method. `ETCD_SYNCER_TEST_RELEASES=all` runs all
/// combinations.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_clusters_of_each_version_are_replicated() -> Result<()> {
    use Login::{Both, Certificates, Passwords};
    for (version, logins) in [
        (Version::V3_4, [Certificates, Passwords, Both]),
        (Version::V3_5, [Passwords, Both, Certificates]),
        (Version::V3_6, [Both, Certificates, Passwords]),
        (Version::V3_7, [Certificates, Passwords, Both]),
    ] {
        for login in cases(&logins) {
            let replicated = replicate(version, *login).await;
            replicated.with_context(|| format!("{version} {login:?}"))?;
        }
    }
    Ok(())
}

/// The self-signed certificates of `--peer-auto-tls` cannot be verified.
#[tokio::test]
async fn primary_with_peer_auto_tls_is_replicated() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let primary = Cluster::builder(version).peer_auto_tls();
        let standby = Cluster::builder(Version::V3_7);
        let (primary, standby) = tokio::try_join!(primary.start(), standby.start())?;
        let syncer = attach(&primary, &standby, &[]).await?;
        primary.client().await?.put("a", "b", None).await?;
        wait_same_keys_and_values(&primary, &standby, Duration::from_secs(20)).await?;
        let status = syncer.status().await?;
        ensure!(
            status["certificates"][0]["is_verified"] == false,
            "{status}"
        );
        Ok(())
    })
    .await
}

/// Runs `resync` against `endpoint`, requires it to fail, and returns its error message.
async fn asked(endpoint: &str, args: &[String]) -> Result<String> {
    let mut resync = tokio::process::Command::new(binary());
    let resync = resync.args(["resync", "--standby-endpoints", endpoint]);
    let output = resync.args(args).output().await?;
    ensure!(!output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stderr)?.replace("\n  hint: ", "; hint: "))
}

fn certificate(ca: &Authority, directory: &tempfile::TempDir) -> Result<[String; 2]> {
    let wanted = CertificateSpec::new("etcd-syncer", &["127.0.0.1"]);
    let Files { cert, key } = ca.issue(&wanted, directory.path(), "ours")?;
    let (cert, key) = (cert.display(), key.display());
    Ok([
        format!("--standby-cert={cert}"),
        format!("--standby-key={key}"),
    ])
}

/// etcd tells a client little about why it closes a connection, and even that is sometimes lost.
#[tokio::test]
async fn tls_or_login_rejection_by_the_standby_is_explained() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let stranger = certificate(&Authority::new("another CA")?, &directory)?;
    for (version, login) in [
        (Version::V3_4, Login::Certificates),
        (Version::V3_7, Login::Certificates),
        (Version::V3_7, Login::Passwords),
    ] {
        let standby = Cluster::builder(version).secured(login);
        let standby = standby.start().await?;
        let security = standby.security().expect("it is secured");
        let trusted = [format!("--standby-cacert={}", security.ca_file())];
        let endpoint = &standby.client_endpoints()[0];
        let address = standby.client_address(0)?;
        let (none, both) = (trusted.to_vec(), [&trusted[..], &stranger].concat());
        let named = [
            &trusted[..],
            &["--standby-server-name=x.example".to_owned()],
        ]
        .concat();
        let cases = [
            (
                named,
                format!(
                    "the certificate of {address} is for 127.0.0.1, localhost, not for x.example"
                ),
            ),
            (
                none,
                match login {
                    Login::Passwords => "set --standby-user and --standby-password-file".to_owned(),
                    Login::Certificates | Login::Both => {
                        format!("{address} requires a client certificate; hint: set --standby-cert")
                    }
                },
            ),
            (
                both,
                match login {
                    Login::Passwords => "start its members with --client-cert-auth".to_owned(),
                    Login::Certificates | Login::Both => {
                        "make that host trust \"another CA\", the CA that signed the certificate"
                            .to_owned()
                    }
                },
            ),
        ];
        // Repeat each case, because the part that is lost varies between attempts.
        for (args, expected) in cases.iter().cycle().take(9) {
            let said = asked(endpoint, args).await?;
            ensure!(said.contains(expected), "{version} {login:?}: {said}");
        }
        let plain = endpoint.replace("https://", "http://");
        let said = asked(&plain, &[]).await?;
        let expected = format!("{address} uses TLS; hint: use https:// in its URL");
        ensure!(said.contains(&expected), "{said}");
    }
    Ok(())
}

#[tokio::test]
async fn the_status_address_speaks_tls_if_it_has_a_certificate() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let ca = Authority::new("CA of the status")?;
    let ca_file = directory.path().join("ca.crt");
    ca.write(&ca_file)?;
    let wanted = CertificateSpec::new("status", &["127.0.0.1"]);
    let Files { cert, key } = ca.issue(&wanted, directory.path(), "status")?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let program = || tokio::process::Command::new(binary());
    let mut running = program();
    running
        .args(["run", "--primary-peer-urls=http://127.0.0.1:1"])
        .args([
            "--listen-peer-url=http://127.0.0.1:1",
            "--standby-endpoints=127.0.0.1:1",
        ])
        .args([
            "--advertise-peer-url=http://127.0.0.1:1",
            "--listen-status",
            &address,
        ])
        .arg("--data-dir")
        .arg(directory.path().join("data"))
        .args([OsStr::new("--status-cert-file"), cert.as_os_str()])
        .args([OsStr::new("--status-key-file"), key.as_os_str()]);
    let _running = running.kill_on_drop(true).spawn()?;
    let ask = async |args: &[&OsStr]| {
        let mut ask = program();
        let output = ask.args(["status", "--listen-status", &address]).args(args);
        anyhow::Ok(output.output().await?)
    };
    let trusting = [OsStr::new("--cacert"), ca_file.as_os_str()];
    eventually("a status over TLS", Duration::from_secs(20), async || {
        let response = ask(&trusting).await?;
        let text = String::from_utf8_lossy(&response.stdout).into_owned();
        ensure!(text.contains("in sync     no: "), "{response:?}");
        Ok(())
    })
    .await?;
    let plain = ask(&[]).await?;
    ensure!(!plain.status.success(), "{plain:?}");
    Ok(())
}
