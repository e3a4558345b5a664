//! A temporary single-member etcd on this host, restored from a snapshot, for `drill`. IO.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_net::client::PeerUrls;
use etcd_syncer_net::tls::{KeyPairPaths, Link, Tls, TlsSettings};
use etcd_syncer_replica::standby::{PeerPort, PortChoice};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use tempfile::TempDir;

/// The time limit, from the start of its process, for the copy to respond.
pub const START_MAX: Duration = Duration::from_secs(60);
pub const POLL_EVERY: Duration = Duration::from_millis(100);
const HOST: &str = "127.0.0.1";

/// Where a drill finds etcd, and where it keeps the copy.
pub struct Workplace {
    pub dir: PathBuf,
    /// Without it, the programs of etcd are found in `PATH`.
    pub etcd_dir: Option<PathBuf>,
}

impl Workplace {
    /// A private directory, which is deleted on drop.
    pub fn create_directory(&self) -> Result<TempDir, Fatal> {
        TempDir::with_prefix_in("etcd-syncer-drill-", &self.dir)
            .map_err(|error| failed("create a directory", &error))
    }
}

struct Certificate {
    pair: KeyPairPaths,
    tls: Tls,
    peer_tls: Tls,
}

/// Creates a self-signed certificate, which logs in `user` if there is one. The copy uses it as its
/// server certificate and as its only trusted CA, so that no other local user can connect.
fn certificate(directory: &Path, user: Option<&str>) -> Result<Certificate, Fatal> {
    let cannot_create = |error: rcgen::Error| failed("create a certificate", &error);
    let mut params = CertificateParams::new([HOST.to_owned()]).map_err(cannot_create)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd-syncer drill");
    if let Some(user) = user {
        params.distinguished_name.push(DnType::CommonName, user);
    }
    let key = KeyPair::generate().map_err(cannot_create)?;
    let signed = params.self_signed(&key).map_err(cannot_create)?;
    let pair = KeyPairPaths { cert: directory.join("copy.crt"), key: directory.join("copy.key") };
    for (file, text) in [(&pair.cert, signed.pem()), (&pair.key, key.serialize_pem())] {
        std::fs::write(file, text).map_err(|error| failed("write a certificate", &error))?;
    }
    let load = |link| {
        Tls::load(TlsSettings {
            trusted_ca: Some(pair.cert.clone()),
            pair: Some(pair.clone()),
            ..TlsSettings::new(link)
        })
        .map_err(|error| fatal![Cause::Failed, "cannot use a certificate: ", error])
    };
    let tls = load(Link::Standby)?;
    let peer_tls = load(Link::StandbyPeer)?;
    Ok(Certificate { pair, tls, peer_tls })
}

fn failed(what: &str, error: &dyn std::error::Error) -> Fatal {
    fatal![Cause::Failed, "cannot {what}: {error}"]
}

/// The process is killed on drop.
pub struct LocalEtcd {
    pub url: String,
    /// The only settings with which a client can connect.
    pub tls: Tls,
    pub peer_port: PeerPort,
    process: Child,
    log: PathBuf,
}

impl LocalEtcd {
    /// Restores the snapshot and starts etcd. The certificate logs in `user`, if there is one.
    pub fn start(
        workplace: &Workplace,
        directory: &TempDir,
        snapshot: &Path,
        user: Option<&str>,
    ) -> Result<Self, Fatal> {
        let etcd_dir = workplace.etcd_dir.as_deref();
        let certificate = certificate(directory.path(), user)?;
        let data = directory.path().join("data");
        let (client, client_port) = reserve_url()?;
        let (peer, peer_port) = reserve_url()?;
        restore(etcd_dir, snapshot, &data, &peer)?;
        drop((client_port, peer_port));
        let log = directory.path().join("etcd.log");
        let output = File::create(&log).map_err(|error| failed("write a log", &error))?;
        let mut etcd = program(etcd_dir, "etcd");
        let KeyPairPaths { cert, key } = &certificate.pair;
        // etcd requires a client certificate on each port that has a trusted CA.
        for port in ["", "peer-"] {
            etcd.arg(format!("--{port}cert-file")).arg(cert);
            etcd.arg(format!("--{port}key-file")).arg(key);
            etcd.arg(format!("--{port}trusted-ca-file")).arg(cert);
        }
        let process = etcd
            .args(user.map(|_| "--client-cert-auth"))
            .arg("--data-dir")
            .arg(&data)
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(output)
            .spawn()
            .map_err(|error| failed("run etcd (see --etcd-dir)", &error))?;
        let urls = PeerUrls::configured(vec![peer]);
        let peer_port = PeerPort::new(urls, Some(certificate.peer_tls), PortChoice::Configured);
        Ok(Self { url: client, tls: certificate.tls, peer_port, process, log })
    }

    /// Appends the last lines of the copy's log to an error.
    pub fn explain(&self, error: &Fatal) -> Fatal {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let cause = error.message.cause();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(5)..].join("\n");
        fatal![error.cause, "{cause}; the last lines of the copy's log:\n{last}"]
    }
}

impl Drop for LocalEtcd {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ended = self.process.kill();
        let _ended = self.process.wait();
    }
}

/// Restores a snapshot into a data directory, for a member with the peer URL `peer`.
fn restore(etcd_dir: Option<&Path>, snapshot: &Path, data: &Path, peer: &str) -> Result<(), Fatal> {
    let mut restore = ["etcdutl", "etcdctl"].into_iter().map(|name| {
        let mut command = program(etcd_dir, name);
        command
            .env("ETCDCTL_API", "3")
            .args(["snapshot", "restore"])
            .arg(snapshot)
            .arg("--data-dir")
            .arg(data)
            .args(["--initial-cluster", &format!("default={peer}")])
            .args(["--initial-advertise-peer-urls", peer]);
        command.output()
    });
    let missing = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    let restored = restore
        .find(|output| !output.as_ref().is_err_and(missing))
        .ok_or_else(|| {
            fatal![
                Cause::Usage,
                "found neither etcdutl nor etcdctl",
                hint = "specify their directory with --etcd-dir"
            ]
        })?
        .map_err(|error| failed("restore the snapshot", &error))?;
    if !restored.status.success() {
        let stderr = String::from_utf8_lossy(&restored.stderr);
        let message = format!("cannot restore the snapshot: {}", stderr.trim());
        return Err(Fatal::new(Cause::Failed, message));
    }
    Ok(())
}

fn program(etcd_dir: Option<&Path>, name: &str) -> Command {
    Command::new(etcd_dir.unwrap_or(Path::new("")).join(name))
}

/// A URL with a free port. The port is given to no other socket until the listener is dropped.
fn reserve_url() -> Result<(String, TcpListener), Fatal> {
    let no_port = |error: std::io::Error| failed("find a free port", &error);
    let listener = TcpListener::bind((HOST, 0)).map_err(no_port)?;
    Ok((format!("https://{}", listener.local_addr().map_err(no_port)?), listener))
}
