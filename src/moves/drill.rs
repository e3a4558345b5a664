//! Implements `etcd-syncer drill`: rehearses a promotion on a temporary local copy of the standby.
//!
//! ```text
//! standby --snapshot--> etcd on this machine --promote--> report
//! ```

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_net::client::{MemberStatus, PeerUrls, Role};
use etcd_syncer_net::tls::{KeyPairPaths, Link, Tls, TlsSettings};
use etcd_syncer_replica::StoredOptions;
use etcd_syncer_replica::standby::{PeerPort, PortChoice};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use tempfile::TempDir;
use tokio::time::Instant;

use super::context::clusters::Clusters;
use super::context::lost_contact::LostContact;
use super::context::options::{Handover, Sharing};
use super::preflight::assess::assess;
use super::report::promotion::PromotionReport;
use super::report::step_timings::{FinishedStep, StepKind, StepLog};
use super::run_move::{Confirmed, run_move};
use super::step_order_and_deadlines::MoveKind;
use super::steps::prepare_switch::CatchUpMode;
use super::steps::raise_index::IndexGoal;

/// The time limit, from the start of its process, for the copy to respond.
const START_MAX: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(100);
const HOST: &str = "127.0.0.1";

/// Promotes a copy of the standby in `dir`. Neither the standby nor the primary is changed. Without
/// `etcd_dir`, the programs of etcd are found in `PATH`.
pub(crate) async fn drill(
    clusters: &Clusters,
    dir: &Path,
    etcd_dir: Option<&Path>,
    mut show: impl FnMut(&FinishedStep),
) -> Result<PromotionReport, Fatal> {
    let began = Instant::now();
    let directory = TempDir::with_prefix_in("etcd-syncer-drill-", dir)
        .map_err(|error| failed("create a directory", &error))?;
    let snapshot = directory.path().join("snapshot.db");
    let file = File::create(&snapshot).map_err(|error| failed("write a snapshot", &error))?;
    let standby = clusters.standby.connect(Role::STANDBY).await?;
    // Check the record now: on the copy, a refusal would be retried like a slow start.
    let mut connection = clusters.connect_standby().await?;
    let record = clusters
        .record(&mut connection.standby)
        .await?
        .ok_or_else(|| clusters.no_stream_error(connection.cluster))?;
    require_standby(record)?;
    // The copy does not accept the client certificate in place of a rejected password.
    connection.standby.cluster().check_password().await?;
    let bytes = standby.save(file).await?;
    let user = &clusters.standby.user;
    // With a password, the copy has the same one, and the certificate only admits this process.
    let is_login = clusters.standby.access == StandbyLogin::Certificate;
    let certificate = certificate(directory.path(), is_login.then_some(user))?;
    let copy = LocalEtcd::start(etcd_dir, &directory, &snapshot, &certificate)?;
    // Downloading and restoring a large database can take longer than `START_MAX`.
    let started = Instant::now();
    // The copy is written like the standby, because that decides how long the margin takes.
    let is_ordered = has_ordered_writes(&clusters.standby, connection.cluster).await;
    let peer_port = is_ordered.then(|| copy.peer_port(certificate.peer_tls));
    let standby = ClusterConfig {
        endpoints: vec![copy.url.clone()],
        session: clusters.standby.session.as_user(user).with_tls(Some(certificate.tls)),
        peer_port: peer_port.clone(),
        ..clusters.standby.clone()
    };
    let original = clusters.standby().await?;
    let stored = StoredOptions::read(original.cluster(), &clusters.stream).await?;
    let rehearsal = Clusters {
        force: true,
        // The copy has no clients.
        handover: Handover { are_clients_stopped: true, ..Handover::default() },
        sharing: Sharing {
            keeps_history: stored.compaction == CompactionPolicy::None,
            ..Sharing::default()
        },
        ..Clusters::of_standby(standby, clusters.stream.clone())
    };
    let mut assessment = loop {
        match assess(&rehearsal, MoveKind::Failover).await {
            Ok(promotable) => break promotable.assessment,
            Err(error) if started.elapsed() > START_MAX => return Err(copy.explain(&error)),
            Err(_) => tokio::time::sleep(POLL_EVERY).await,
        }
    };
    // The drill rehearses a loss of the primary at this moment.
    assessment.lost_contact = LostContact::default();
    let of_standby = original.cluster().status().await?;
    let of_host = rehearsal.standby().await?.cluster().status().await?;
    show(&copy_step(bytes, &of_standby, &of_host, began.elapsed()));
    let mut show = |step: &FinishedStep| show(&of_copy(step));
    // The copy has neither the raft index nor the flags of the real standby.
    let goal = IndexGoal::after(&assessment, &assessment.checkpoint, false);
    let tokens_hang = goal.forecast(clusters).await?.is_some();
    let confirmed = Confirmed {
        kind: MoveKind::Failover,
        mode: CatchUpMode::Exact,
        archive_end: None,
        readers: None,
    };
    let report = run_move(&rehearsal, &assessment, confirmed, StepLog::new(&mut show)).await?;
    show(&ordered_writes_step(peer_port.as_ref()));
    Ok(PromotionReport { tokens_hang, ..report })
}

async fn has_ordered_writes(standby: &ClusterConfig, cluster: ClusterId) -> bool {
    let Some(port) = &standby.peer_port else {
        return false;
    };
    port.probe(cluster).await;
    port.status().fallback.is_none()
}

fn ordered_writes_step(port: Option<&PeerPort>) -> FinishedStep {
    let proposed = port.map_or(0, |port| port.status().proposed);
    let what = message!["transactions that the copy got as ordered writes: {proposed}"];
    FinishedStep { id: "ordered-writes", what, seconds: 0.0, kind: StepKind::Detail }
}

/// Reports the copy with both versions of etcd. It warns if their minor versions differ.
fn copy_step(
    bytes: u64,
    standby: &MemberStatus,
    copy: &MemberStatus,
    took: Duration,
) -> FinishedStep {
    let minor = |status: &MemberStatus| status.parsed_version().map(Version::major_minor);
    let (theirs, ours) = (standby.version.escaped(), copy.version.escaped());
    let mut what = message!["copied the standby ({bytes} bytes) from etcd {theirs} to etcd {ours}"];
    let mut kind = StepKind::Progress;
    if minor(standby) != minor(copy) {
        kind = StepKind::Warning;
        what = message![
            what,
            ", so a real failover may behave differently",
            hint = "install the standby's version on this host, or select it with --etcd-dir"
        ];
    }
    FinishedStep { id: "standby-copied", what, seconds: took.as_secs_f64(), kind }
}

fn require_standby(record: StreamRecord) -> Result<(), Fatal> {
    if !record.promotion().is_some_and(|promotion| promotion.is_open()) {
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        "the standby was promoted, so there is none to fail over to",
        hint = "set up a standby for that cluster"
    ]
    .with_id("no-standby"))
}

/// Demotes the progress of the copy's promotion, which would read as if it changed the standby.
fn of_copy(step: &FinishedStep) -> FinishedStep {
    let kind = match step.kind {
        StepKind::Progress | StepKind::Detail => StepKind::Detail,
        StepKind::Warning => StepKind::Warning,
    };
    FinishedStep { kind, ..step.clone() }
}

struct Certificate {
    pair: KeyPairPaths,
    tls: Tls,
    peer_tls: Tls,
    is_login: bool,
}

/// Creates a self-signed certificate, which logs in `user` if there is one. The copy uses it as its
/// server certificate and as its only trusted CA, so that no other local user can connect.
fn certificate(directory: &Path, user: Option<&String>) -> Result<Certificate, Fatal> {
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
    Ok(Certificate { pair, tls, peer_tls, is_login: user.is_some() })
}

fn failed(what: &str, error: &dyn std::error::Error) -> Fatal {
    fatal![Cause::Failed, "cannot {what}: {error}"]
}

/// A local single-member etcd, which is killed on drop.
struct LocalEtcd {
    url: String,
    peer_url: String,
    process: Child,
    log: PathBuf,
}

impl LocalEtcd {
    /// Restores the snapshot and starts etcd.
    fn start(
        etcd_dir: Option<&Path>,
        directory: &TempDir,
        snapshot: &Path,
        certificate: &Certificate,
    ) -> Result<Self, Fatal> {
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
            .args(certificate.is_login.then_some("--client-cert-auth"))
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
        Ok(Self { url: client, peer_url: peer, process, log })
    }

    fn peer_port(&self, tls: Tls) -> PeerPort {
        let urls = PeerUrls::configured(vec![self.peer_url.clone()]);
        PeerPort::new(urls, Some(tls), PortChoice::Configured)
    }

    /// Appends the last lines of the copy's log to an error.
    fn explain(&self, error: &Fatal) -> Fatal {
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
