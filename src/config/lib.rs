//! Builds the validated configuration from flags, the environment and a file, in that order of
//! precedence. The command line calls this module. The submodules contain the groups of options,
//! the parsers for single values, and the file format.
//!
//! Each group of options is defined once, for all subcommands that have it. The `..Args` types
//! contain values that are individually valid. Their `check` methods validate the combination and
//! read the referenced files, so later code does not validate again.

mod archive;
mod clients;
mod config_file;
mod convert_to_sites;
mod effective;
mod error;
mod etcdctl;
mod fence_primary;
mod file_syntax;
mod hook;
mod login;
mod misspelled_names;
mod primary_peers;
mod retired;
mod sites;
mod snapshot_key;
mod source;
mod standby_peers;
mod stream;
mod tls_options;
mod units;
mod url;
mod values;
mod zookeeper;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::topology::Topology;

pub use archive::ArchiveUrl;
pub use clients::{ClusterConfig, PrimaryArgs, StandbyArgs, TlsArgs};
pub use config_file::File;
pub use convert_to_sites::{OLD_SITE, file_with_sites};
pub use effective::{OptionOrigin, Setting, settings};
pub use error::NOTHING_SELECTED;
pub use etcdctl::{ENDPOINTS_VARIABLE, EtcdctlEnvironment, OnlyCluster};
pub use fence_primary::{FenceArgs, Fencing, UncheckedAuth};
pub use hook::{ApplicationEndpoint, Hook, HookArgs};
pub use login::OwnLogin;
pub use misspelled_names::{check_variables, unknown_variables};
pub use primary_peers::{PeerArgs, RaftSettings};
pub use retired::Retired;
pub use sites::{Direction, SiteOption};
pub use snapshot_key::SnapshotKeyArgs;
pub use source::{SourceConfig, SourceKind, SourceName, WatchSettings};
pub use stream::{DEFAULT_STREAM, StreamArgs, StreamName};
use tls_options::TlsOptions;
use tracing::Level;
use units::lock_ttl;
pub use units::{period, size};
pub use url::{
    ADVERTISED as advertised_url, AUTO, CLIENT as CLIENT_URLS, PEER as PEER_URLS,
    STATUS as STATUS_URL, Urls,
};
use values::choice;
pub use values::{is_unset, lenient, variable};
pub use zookeeper::{EnsembleArgs, ZooKeeperSettings};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_net::tls::{Link, Tls};
use etcd_syncer_replica::standby::{PeerPort, PortChoice};

/// Options of `run`.
#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    #[command(flatten)]
    peers: PeerArgs,
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    zookeeper: zookeeper::ZooKeeperArgs,
    #[command(flatten)]
    source: SourceName,
    #[command(flatten)]
    watch: WatchSettings,
    #[command(flatten)]
    process: ProcessArgs,
    #[command(flatten)]
    archive: archive::ArchiveArgs,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Process")]
pub struct ProcessArgs {
    /// Data directory of this instance. It is locked, so only one instance can use it at a time.
    /// [default: STREAM.etcd-syncer]
    #[arg(long, env = "ETCD_SYNCER_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Address on which to serve the status page, health checks and metrics.
    #[arg(
        long,
        env = "ETCD_SYNCER_LISTEN_STATUS",
        default_value = STATUS_ADDRESS,
        value_parser = url::ADDRESS,
        value_name = "ADDR"
    )]
    pub listen_status: SocketAddr,

    /// Addresses at which `etcd-syncer status` on other hosts reaches the stream's instances. They
    /// are published in the standby. [default: --listen-status, with the host name for 0.0.0.0]
    #[arg(
        long,
        env = "ETCD_SYNCER_ADVERTISE_STATUS",
        value_delimiter = ',',
        value_parser = url::STATUS,
        value_name = "ADDR,.."
    )]
    pub advertise_status: Vec<String>,

    /// Time after the active instance fails until a passive instance takes over the stream.
    #[arg(
        long,
        env = "ETCD_SYNCER_LOCK_TTL",
        default_value = "5s",
        value_parser = lock_ttl,
        value_name = "TIME"
    )]
    pub lock_ttl: Duration,

    /// Server certificate for --listen-status. Without it, plain HTTP is served.
    #[arg(long, env = "ETCD_SYNCER_STATUS_CERT_FILE", value_name = "FILE")]
    status_cert_file: Option<PathBuf>,

    /// Private key for --status-cert-file.
    #[arg(long, env = "ETCD_SYNCER_STATUS_KEY_FILE", value_name = "FILE")]
    status_key_file: Option<PathBuf>,

    /// CA certificates that verify clients of --listen-status. Without them, no client certificate
    /// is requested.
    #[arg(long, env = "ETCD_SYNCER_STATUS_TRUSTED_CA_FILE", value_name = "FILE")]
    status_trusted_ca_file: Option<PathBuf>,

    /// Log format.
    #[arg(
        long,
        env = "ETCD_SYNCER_LOG_FORMAT",
        default_value = "text",
        value_parser = choice(LOG_FORMAT)
    )]
    pub log_format: LogFormat,

    /// Minimum log level. RUST_LOG overrides it.
    #[arg(long, env = "ETCD_SYNCER_LOG_LEVEL", default_value = "info", value_parser = choice(LOG_LEVEL))]
    pub log_level: Level,

    /// Maximum memory for data that is received but not yet written to the standby.
    #[arg(
        long,
        env = "ETCD_SYNCER_RECEIVE_BYTES_MAX",
        help_heading = "Limits",
        default_value_t = 256 << 20,
        value_parser = size(RECEIVE_BYTES_MIN),
        value_name = "BYTES"
    )]
    pub receive_bytes_max: usize,

    /// Maximum size of a snapshot of the primary.
    #[arg(
        long,
        env = "ETCD_SYNCER_SNAPSHOT_BYTES_MAX",
        help_heading = "Limits",
        default_value_t = 64 << 30,
        value_parser = size(1_u64),
        value_name = "BYTES"
    )]
    pub snapshot_bytes_max: u64,

    /// Interval at which all keys of the standby are verified, and repaired if they differ; 0s
    /// disables this. Stray writes by other clients are detected within seconds regardless.
    #[arg(
        long,
        env = "ETCD_SYNCER_CHECK_EVERY",
        default_value = "1h",
        value_parser = period,
        value_name = "TIME"
    )]
    check_every: Duration,

    /// Action when the primary has a new history because it was restored from a backup or rebuilt:
    /// halt replication and keep the standby's data (halt), or replicate the new history (copy),
    /// which discards the data that only the standby still has.
    #[arg(
        long,
        env = "ETCD_SYNCER_ON_NEW_HISTORY",
        default_value = "halt",
        value_parser = choice(ON_NEW_HISTORY)
    )]
    pub on_new_history: OnNewHistory,

    /// When replication stops, write the metadata of the primary's keys and leases (no values) to
    /// this file, for comparison with the primary.
    #[arg(long, env = "ETCD_SYNCER_DUMP_STATE", value_name = "FILE")]
    pub dump_state: Option<PathBuf>,

    /// Capture the primary's raft log, including values and passwords, in this directory for
    /// `etcd-syncer replay --data-dir`. With sites, each learner has a subdirectory. The directory
    /// grows without limit. If it cannot be written, replication continues.
    #[arg(long, env = "ETCD_SYNCER_CAPTURE", value_name = "DIR")]
    pub capture: Option<PathBuf>,
}

/// The default address for status and metrics.
pub const STATUS_ADDRESS: &str = "127.0.0.1:2391";

const LOG_FORMAT: &[(&str, LogFormat)] = &[("text", LogFormat::Text), ("json", LogFormat::Json)];

/// `panic` and `fatal` are accepted for compatibility with zk2etcd.
const LOG_LEVEL: &[(&str, Level)] = &[
    ("debug", Level::DEBUG),
    ("info", Level::INFO),
    ("warn", Level::WARN),
    ("error", Level::ERROR),
    ("panic", Level::ERROR),
    ("fatal", Level::ERROR),
];

const ON_NEW_HISTORY: &[(&str, OnNewHistory)] =
    &[("halt", OnNewHistory::Halt), ("copy", OnNewHistory::Copy)];

/// The minimum receive buffer that can follow a leader: a few of its largest messages.
const RECEIVE_BYTES_MIN: usize = 16 << 20;

/// The configuration of `run`.
#[derive(Clone, Debug)]
pub struct Config {
    pub source: SourceConfig,
    /// `None` if the instance only archives.
    pub standby: Option<ClusterConfig>,
    pub archive: Option<etcd_syncer_archive::write::Settings>,
    /// The primary's client API, if `--primary-endpoints` is set.
    pub primary: Option<ClusterConfig>,
    /// How the standby is written.
    pub replica: etcd_syncer_replica::ReplicaOptions,
    pub data_dir: PathBuf,
    pub process: ProcessArgs,
    /// TLS for the status address, if any.
    pub status_tls: Option<Tls>,
    pub fencing: Fencing,
    pub unchecked_auth: UncheckedAuth,
    pub application_endpoint: Option<ApplicationEndpoint>,
    /// The standby is the old primary, whose limits have been enough for the clients so far.
    pub is_failback: bool,
}

/// What to do with the standby when the primary has a different history, as after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnNewHistory {
    Halt,
    Copy,
}

impl Config {
    /// The standby, if it is one of two named sites whose roles may change.
    pub fn standby_site(&self) -> Option<&ClusterConfig> {
        self.standby.as_ref().filter(|standby| standby.topology().is_pair())
    }

    /// True if a failover is meant to freeze the old primary.
    pub fn fences_primary(&self) -> bool {
        self.standby.is_some() && self.fencing.applies_to(self.replica.scope.prefixes())
    }

    /// An archive without a standby is flat.
    pub fn topology(&self) -> Topology {
        self.standby.as_ref().map_or(Topology::OneWay, ClusterConfig::topology)
    }

    /// Rejects the options that an archive lacks, or that would silently have no effect.
    fn check_archive(self) -> Result<Self, Fatal> {
        let learner = self.source.learner();
        let why = if self.archive.is_none() {
            return Ok(self);
        } else if !self.source.has_compactions() {
            "only etcd can be archived, not ZooKeeper"
        } else if self.primary.is_none() {
            "needs --primary-endpoints, to take snapshots"
        } else if self.standby.is_some() {
            return Ok(self);
        } else if learner.is_some_and(|peers| peers.learner_urls.len() > 1) {
            "a second instance (--replica-peer-urls) needs a standby, which has the lock"
        } else if !self.replica.scope.is_whole() {
            "always has all keys; the prefix options need --standby-endpoints"
        } else if self.process.capture.is_some() || self.process.dump_state.is_some() {
            "--capture and --dump-state need --standby-endpoints"
        } else {
            return Ok(self);
        };
        Err(error::invalid_archive(why))
    }

    /// The URL that identifies this instance in checkpoints and on the status page: its peer URL,
    /// or else its host name with the status port.
    pub fn url(&self) -> String {
        if let Some(peers) = self.source.learner() {
            return peers.advertise.clone();
        }
        let scheme = self.status_tls.as_ref().map_or("http", |_| "https");
        format!("{scheme}://{}", self.status_on_host_name())
    }

    fn status_on_host_name(&self) -> String {
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        format!("{host}:{}", self.process.listen_status.port())
    }

    /// The status addresses to publish in the standby.
    pub fn status_addresses(&self) -> Vec<String> {
        if !self.process.advertise_status.is_empty() {
            return self.process.advertise_status.clone();
        }
        vec![if self.process.listen_status.ip().is_unspecified() {
            self.status_on_host_name()
        } else {
            self.process.listen_status.to_string()
        }]
    }

    /// The peer URLs with which the learner is to be added, separated by commas.
    pub fn learner_urls(&self) -> String {
        let learner = self.source.learner();
        learner.map_or_else(|| self.url(), |peers| peers.learner_urls.join(","))
    }

    /// The connection options for the commands that messages suggest.
    pub fn connections(&self) -> Connections {
        Connections {
            peer_urls: self.learner_urls(),
            fence_primary: self.fencing.setting(),
            ..clients::connections(
                self.standby.as_ref(),
                self.primary.as_ref(),
                &self.replica.stream,
            )
        }
    }

    /// The standby's peer port, if it gets ordered writes.
    pub fn standby_peer_port(&self) -> Option<&PeerPort> {
        self.standby.as_ref()?.peer_port.as_ref()
    }

    /// The TLS configuration of each connection that uses TLS.
    pub fn tls_configs(&self) -> Vec<Tls> {
        let clients = self.standby.iter().chain(&self.primary);
        let links = clients.filter_map(|client| client.session.tls());
        let port = self.standby_peer_port().filter(|port| port.choice() == PortChoice::Configured);
        let standby_peers = port.and_then(PeerPort::tls);
        let others = [standby_peers, self.source.tls(), self.status_tls.as_ref()];
        links.chain(others.into_iter().flatten()).cloned().collect()
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl RunArgs {
    /// Validates all options, and reads the files that they specify.
    pub fn check(self) -> Result<Config, Fatal> {
        let min_version = self.standby.min_version();
        let standby = if self.archive.url.is_given() {
            self.standby.clone().check_optional()?
        } else {
            Some(self.standby.clone().check()?)
        };
        let process = self.process.clone();
        let mut replica = etcd_syncer_replica::ReplicaOptions {
            check_every: Some(process.check_every).filter(|every| !every.is_zero()),
            ..self.stream.clone().check(standby.as_ref())?
        };
        let data_dir = || format!("{}.etcd-syncer", replica.stream).into();
        let data_dir = process.data_dir.unwrap_or_else(data_dir);
        replica.stray_file = Some(etcd_syncer_replica::stray_file_in(&data_dir));
        let status = TlsOptions {
            link: Link::Status,
            cert: process.status_cert_file,
            key: process.status_key_file,
            trusted_ca: process.status_trusted_ca_file,
            skip_verify: false,
            min_version,
        };
        // The other site is only read for its role, through the configuration that writes to it.
        let has_other_source =
            standby.as_ref().is_some_and(|standby| standby.topology().writes_to_primary());
        let primary = self.primary.clone().check(min_version)?.filter(|_| !has_other_source);
        replica.is_primary_login =
            primary.as_ref().is_some_and(|it| it.session.has_user() && it.user == replica.user);
        let source = self.check_source(primary.as_ref(), &mut replica.scope)?;
        // A shared stream writes into a cluster that has clients, which may be a promoted one.
        let standby = if replica.scope.is_shared() {
            standby.map(ClusterConfig::with_promoted_fallback)
        } else {
            standby
        };
        let status = status.load(None, |settings| settings)?;
        let config = Config {
            archive: self.archive.check(&replica.stream)?,
            status_tls: status,
            source,
            primary,
            data_dir,
            replica,
            standby,
            process: self.process,
            fencing: Fencing::IfAllClients,
            unchecked_auth: UncheckedAuth::default(),
            application_endpoint: None,
            is_failback: false,
        };
        config.check_sites()?.check_archive()
    }
}

#[cfg(test)]
mod tests;
