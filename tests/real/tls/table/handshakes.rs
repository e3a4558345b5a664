//! Runs handshakes between etcd-syncer's TLS code and a real etcd or etcdctl.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, anyhow};
use etcd_syncer_harness::{PATIENCE, Process, Version, eventually, free_port};
use etcd_syncer_net::tls::{KeyPairPaths, Link, Stream, Target, Tls, TlsSettings};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Success, or the error that etcd-syncer's end reported.
type Verdict = Result<(), String>;

#[derive(Debug)]
pub(super) struct Verdicts {
    pub(super) etcd: Verdict,
    pub(super) ours: Verdict,
}

pub(super) struct Ends {
    etcd: Process,
    etcdctl: PathBuf,
    target: Target,
    roots: PathBuf,
    /// A valid certificate, presented by the end that verifies the certificate under test.
    ordinary: KeyPairPaths,
    directory: TempDir,
}

impl Ends {
    pub(super) async fn start(
        version: Version,
        flags: &[&str],
        roots: PathBuf,
        ordinary: KeyPairPaths,
    ) -> Result<Self> {
        let binaries = version.binaries()?;
        let directory = tempfile::tempdir()?;
        serve(&directory, &ordinary)?;
        let url = format!("https://127.0.0.1:{}", free_port()?);
        let peer = format!("http://127.0.0.1:{}", free_port()?);
        let mut etcd = Command::new(binaries.etcd);
        etcd.current_dir(&directory)
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .arg(format!("--initial-cluster=default={peer}"))
            .args(["--unsafe-no-fsync", "--enable-grpc-gateway=false"])
            .args(["--cert-file=served.crt", "--key-file=served.key"])
            .args(["--client-cert-auth", "--trusted-ca-file"])
            .arg(&roots)
            .args(flags);
        let ends = Self {
            etcd: Process::spawn("etcd", etcd, &directory.path().join("etcd.log"))?,
            etcdctl: binaries.etcdctl,
            target: Target::parse(&url)?,
            roots,
            ordinary,
            directory,
        };
        let ready = eventually("etcd responds", PATIENCE, async || {
            let verdict = Box::pin(ends.connect_to_etcd(&ends.ordinary, &ends.ordinary)).await?;
            verdict.map_err(|error| anyhow!(error))
        });
        ready.await.with_context(|| ends.etcd.log_excerpt())?;
        Ok(ends)
    }

    pub(super) async fn as_client(&self, pair: &KeyPairPaths) -> Result<Verdicts> {
        Ok(Verdicts {
            etcd: self.connect_to_etcd(pair, &self.ordinary).await?,
            ours: self.accept_etcdctl(&self.ordinary, pair).await?,
        })
    }

    pub(super) async fn as_server(&self, pair: &KeyPairPaths) -> Result<Verdicts> {
        Ok(Verdicts {
            etcd: self.accept_etcdctl(pair, &self.ordinary).await?,
            ours: self.connect_to_etcd(&self.ordinary, pair).await?,
        })
    }

    async fn connect_to_etcd(&self, ours: &KeyPairPaths, theirs: &KeyPairPaths) -> Result<Verdict> {
        serve(&self.directory, theirs)?;
        let tls = self.tls(ours)?;
        let call = async {
            let mut stream = Stream::connect(&self.target, Some(&tls), None).await?;
            stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").await?;
            anyhow::Ok(stream.read_u8().await?)
        };
        let response = timeout(PATIENCE, call).await?;
        Ok(response.map(drop).map_err(|error| error.to_string()))
    }

    async fn accept_etcdctl(&self, ours: &KeyPairPaths, theirs: &KeyPairPaths) -> Result<Verdict> {
        let tls = self.tls(ours)?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut command = Command::new(&self.etcdctl);
        command
            .arg(format!("--endpoints=https://{}", listener.local_addr()?))
            .arg(format!("--cacert={}", self.roots.display()))
            .arg(format!("--cert={}", theirs.cert.display()))
            .arg(format!("--key={}", theirs.key.display()))
            .args(["--dial-timeout=60s", "--command-timeout=60s", "get", "key"]);
        let etcdctl =
            Process::spawn("etcdctl", command, &self.directory.path().join("etcdctl.log"))?;
        let incoming = timeout(PATIENCE, listener.accept()).await;
        let (tcp, _) = incoming.with_context(|| etcdctl.log_excerpt())??;
        let accepted = timeout(PATIENCE, Stream::accept(tcp, "etcdctl", Some(&tls))).await?;
        let accepted = accepted.transpose().context("etcdctl sent nothing")?;
        Ok(accepted.map(drop).map_err(|error| error.to_string()))
    }

    fn tls(&self, pair: &KeyPairPaths) -> Result<Tls> {
        Ok(Tls::load(TlsSettings {
            pair: Some(pair.clone()),
            trusted_ca: Some(self.roots.clone()),
            ..TlsSettings::new(Link::Peer)
        })?)
    }
}

/// Replaces etcd's server certificate. etcd rereads these files for each handshake, and
/// exits if it finds one half written while it starts.
fn serve(directory: &TempDir, pair: &KeyPairPaths) -> Result<()> {
    let partial = directory.path().join("served.new");
    for (source, name) in [(&pair.cert, "served.crt"), (&pair.key, "served.key")] {
        fs::copy(source, &partial)?;
        fs::rename(&partial, directory.path().join(name))?;
    }
    Ok(())
}
