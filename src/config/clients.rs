//! The options for connecting to the client URLs of the standby and the primary, and the validated
//! settings that all subcommands use. The TLS options have etcdctl's names, prefixed with the
//! cluster.

use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_base::command_hints::{ConnectionFlags, Connections, NamedSite};
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::ToMessage;
use etcd_syncer_base::topology::Topology;
use etcd_syncer_model::pipeline::plan::auth::StandbyLogin;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{Cluster, ClusterOptions, MemberClients, Role};
use etcd_syncer_net::tls::{Link, MinVersion, Tls, TlsSettings};
use etcd_syncer_replica::promoted_user;
use etcd_syncer_replica::standby::{EtcdStandby, PeerPort};

use super::etcdctl::{self, EtcdctlLogin};
use super::login::{self, OwnLogin, PRIMARY_PASSWORD, STANDBY_PASSWORD};
use super::standby_peers::StandbyPeerArgs;
use super::tls_options::TlsOptions;
use super::units::timeout;
use super::url::{self, Urls};
use super::values::{absolute, min_version, required};
use super::{NOTHING_SELECTED, sites};

/// The options for connecting to the standby.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Standby")]
pub struct StandbyArgs {
    /// Client URLs of the standby, separated by commas. One URL is used at a time. With sites in
    /// the file, their options replace every --primary-* and --standby-* option.
    #[arg(
        long,
        alias = "etcd-servers", env = "ETCD_SYNCER_STANDBY_ENDPOINTS",
        value_delimiter = ',',
        value_parser = url::CLIENT,
        value_name = "URL,.."
    )]
    standby_endpoints: Vec<Urls>,

    /// CA certificates that verify the standby's certificates.
    #[arg(long, alias = "etcd-cacert", env = "ETCD_SYNCER_STANDBY_CACERT", value_name = "FILE")]
    standby_cacert: Option<PathBuf>,

    /// Client certificate for the standby. Without a password, etcd-syncer authenticates as the
    /// certificate's common name.
    #[arg(long, alias = "etcd-cert", env = "ETCD_SYNCER_STANDBY_CERT", value_name = "FILE")]
    standby_cert: Option<PathBuf>,

    /// Private key for --standby-cert.
    #[arg(long, alias = "etcd-key", env = "ETCD_SYNCER_STANDBY_KEY", value_name = "FILE")]
    standby_key: Option<PathBuf>,

    /// Host name to verify in the standby's certificates. [default: the host in the URL]
    #[arg(long, env = "ETCD_SYNCER_STANDBY_SERVER_NAME", value_name = "HOST")]
    standby_server_name: Option<String>,

    /// Skip verification of the standby's certificates. An attacker on the connection can then read
    /// every key and etcd-syncer's password.
    #[arg(long, env = "ETCD_SYNCER_STANDBY_INSECURE_SKIP_TLS_VERIFY")]
    standby_insecure_skip_tls_verify: bool,

    /// User that etcd-syncer authenticates as on the standby; needs the root role. The user is
    /// created if the standby has auth disabled. A user of the primary with the same name is not
    /// replicated. [default: etcd-syncer, or the common name of --standby-cert]
    #[arg(long, env = "ETCD_SYNCER_STANDBY_USER", value_name = "NAME")]
    standby_user: Option<String>,

    /// File with the password of --standby-user; alternatively, set ETCD_SYNCER_STANDBY_PASSWORD. A
    /// password or --standby-cert is required if auth is, or will be, enabled on the standby.
    #[arg(long, env = "ETCD_SYNCER_STANDBY_PASSWORD_FILE", value_name = "FILE")]
    standby_password_file: Option<PathBuf>,

    /// Timeout for each request to the standby.
    #[arg(
        long,
        env = "ETCD_SYNCER_STANDBY_TIMEOUT",
        default_value = "5s",
        value_parser = timeout,
        value_name = "TIME"
    )]
    standby_timeout: Duration,

    #[arg(long, hide = true, value_parser = sites::only_from_file)]
    standby_site: Option<NamedSite>,

    #[arg(long, hide = true, value_parser = etcdctl::only_from_environment)]
    standby_etcdctl: Option<EtcdctlLogin>,

    #[command(flatten)]
    peers: StandbyPeerArgs,

    #[command(flatten)]
    tls: TlsArgs,
}

/// The TLS option that applies to all connections.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct TlsArgs {
    /// Minimum TLS version for all connections.
    #[arg(
        long = "tls-min-version",
        env = "ETCD_SYNCER_TLS_MIN_VERSION",
        default_value = "TLS1.2",
        value_parser = min_version(),
        value_name = "VERSION"
    )]
    pub min_version: MinVersion,
}

/// The primary's client URLs.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Primary")]
pub struct PrimaryArgs {
    /// Client URLs of the primary's members, separated by commas. Needed to verify the standby's
    /// revision, to discover the peer URLs, and to freeze the primary.
    #[arg(
        long,
        env = "ETCD_SYNCER_PRIMARY_ENDPOINTS",
        value_delimiter = ',',
        value_parser = url::CLIENT,
        value_name = "URL,.."
    )]
    primary_endpoints: Vec<Urls>,

    /// CA certificates that verify the certificates at --primary-endpoints.
    #[arg(long, env = "ETCD_SYNCER_PRIMARY_CACERT", value_name = "FILE")]
    primary_cacert: Option<PathBuf>,

    /// Client certificate for --primary-endpoints. Without a password, etcd-syncer authenticates as
    /// the certificate's common name.
    #[arg(long, env = "ETCD_SYNCER_PRIMARY_CERT", value_name = "FILE")]
    primary_cert: Option<PathBuf>,

    /// Private key for --primary-cert.
    #[arg(long, env = "ETCD_SYNCER_PRIMARY_KEY", value_name = "FILE")]
    primary_key: Option<PathBuf>,

    /// Host name to verify in the certificates at --primary-endpoints. [default: the host in the
    /// URL]
    #[arg(long, env = "ETCD_SYNCER_PRIMARY_SERVER_NAME", value_name = "HOST")]
    primary_server_name: Option<String>,

    /// Skip verification of the certificates at --primary-endpoints.
    #[arg(long, env = "ETCD_SYNCER_PRIMARY_INSECURE_SKIP_TLS_VERIFY")]
    primary_insecure_skip_tls_verify: bool,

    /// User that etcd-syncer authenticates as on the primary, if auth is enabled there. [default:
    /// etcd-syncer]
    #[arg(long, env = "ETCD_SYNCER_PRIMARY_USER", value_name = "NAME")]
    primary_user: Option<String>,

    /// File with the password of --primary-user; alternatively, set ETCD_SYNCER_PRIMARY_PASSWORD.
    #[arg(long, env = "ETCD_SYNCER_PRIMARY_PASSWORD_FILE", value_name = "FILE")]
    primary_password_file: Option<PathBuf>,

    #[arg(long, hide = true, value_parser = sites::only_from_file)]
    primary_site: Option<NamedSite>,

    #[arg(long, hide = true, value_parser = etcdctl::only_from_environment)]
    primary_etcdctl: Option<EtcdctlLogin>,
}

/// The validated settings for connecting and logging in to a cluster's client API.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    pub endpoints: Vec<String>,
    /// The name of etcd-syncer's user.
    pub user: String,
    /// How that user logs in.
    pub access: StandbyLogin,
    pub session: AuthSession,
    /// The timeout for one request.
    pub timeout: Duration,
    /// The connection options for suggested commands.
    pub connection_flags: ConnectionFlags,
    /// Set for a standby that gets ordered writes.
    pub peer_port: Option<PeerPort>,
}

impl ClusterConfig {
    /// `None` if the configuration fixes the cluster's role.
    pub fn site(&self) -> Option<&str> {
        Some(&self.connection_flags.site.as_ref()?.name)
    }

    pub fn topology(&self) -> Topology {
        self.connection_flags.topology()
    }

    /// The connection options for suggested commands that involve only this primary.
    pub fn primary_connections(&self) -> Connections {
        Connections { primary: self.connection_flags.clone(), ..Connections::default() }
    }

    /// The connection options for suggested commands about a stream into this standby.
    pub fn connections(&self, primary: Option<&Self>, stream: &str) -> Connections {
        connections(Some(self), primary, stream)
    }

    /// The same settings, for the user that replaces the stream's user in a promotion.
    #[must_use]
    pub fn as_promoted_user(&self) -> Self {
        let user = promoted_user(&self.user);
        Self { session: self.session.as_user(&user), user, ..self.clone() }
    }

    /// The same settings for a cluster that may be a former standby, whose promotion has replaced
    /// the user.
    #[must_use]
    pub fn with_promoted_fallback(self) -> Self {
        Self { session: self.session.with_fallback_user(promoted_user(&self.user)), ..self }
    }

    /// The same settings, for clients that try `endpoint` first.
    #[must_use]
    pub fn starting_at(&self, endpoint: &str) -> Self {
        let mut config = self.clone();
        let position = self.endpoints.iter().position(|url| url == endpoint);
        config.endpoints.rotate_left(position.unwrap_or_default());
        config
    }

    /// Creates a separate client for each endpoint. Does not connect yet.
    pub fn members(&self) -> MemberClients {
        MemberClients::new(self.endpoints.clone(), &self.session)
    }

    /// Creates a client that retries requests for up to `retry_timeout`. Does not connect yet.
    pub fn cluster(&self, role: Role, retry_timeout: Duration) -> Cluster {
        let options = ClusterOptions {
            role,
            endpoints: self.endpoints.clone(),
            timeout: self.timeout,
            retry_timeout,
            needs_leader: true,
        };
        Cluster::new(options, self.session.clone())
    }

    /// Creates a client for a command, and waits until the cluster responds.
    pub async fn connect(&self, role: Role) -> Result<Cluster, Fatal> {
        self.cluster(role, RETRY_FOR).require_reachable().await
    }

    /// Creates the client through which a command reads and writes the standby. Does not connect
    /// yet.
    pub fn open(&self) -> EtcdStandby {
        EtcdStandby::new(self.cluster(Role::STANDBY, RETRY_FOR))
            .with_peer_port(self.peer_port.clone())
    }

    /// Like `open`, for a caller that has its own retry policy, as an instance does.
    pub fn open_without_retries(&self) -> EtcdStandby {
        EtcdStandby::new(self.cluster(Role::STANDBY, Duration::ZERO))
            .with_peer_port(self.peer_port.clone())
    }
}

/// The connection options for suggested commands about a stream, with a placeholder for the
/// learner's peer URLs.
pub(super) fn connections(
    standby: Option<&ClusterConfig>,
    primary: Option<&ClusterConfig>,
    stream: &str,
) -> Connections {
    let flags = |cluster: &ClusterConfig| cluster.connection_flags.clone();
    Connections {
        standby: standby.map(flags).unwrap_or_default(),
        primary: primary.map(flags).unwrap_or_default(),
        stream: stream.to_owned(),
        peer_urls: "URL".to_owned(),
        ..Connections::default()
    }
}

impl StandbyArgs {
    /// The client URLs, which may have no scheme yet.
    pub fn endpoints(&self) -> Vec<String> {
        self.standby_endpoints.concat()
    }

    /// Validates the options, and reads the files that they specify.
    pub fn check(self) -> Result<ClusterConfig, Fatal> {
        required("standby-endpoints", self.endpoints().first())?;
        self.check_given()
    }

    /// Like `check`, but returns `None` if no endpoint is set.
    pub fn check_optional(self) -> Result<Option<ClusterConfig>, Fatal> {
        let standby = self.check_given()?;
        Ok((!standby.endpoints.is_empty()).then_some(standby))
    }

    /// Only the login, for a standby that does not exist yet.
    pub fn login(self) -> Result<OwnLogin, Fatal> {
        let certificate = TlsOptions {
            link: Link::Standby,
            cert: self.standby_cert,
            key: self.standby_key,
            trusted_ca: None,
            skip_verify: true,
            min_version: self.tls.min_version,
        };
        let tls = certificate.load(Some(&String::new()), |settings| settings)?;
        let password = login::password(self.standby_password_file, STANDBY_PASSWORD)?;
        OwnLogin::new(self.standby_user, password, tls.as_ref().and_then(Tls::common_name))
    }

    fn check_given(self) -> Result<ClusterConfig, Fatal> {
        let client = ClientOptions {
            endpoints: self.endpoints(),
            site: self.standby_site,
            extra_options: self.peers.options(),
            tls_options: TlsOptions {
                link: Link::Standby,
                cert: self.standby_cert,
                key: self.standby_key,
                trusted_ca: self.standby_cacert,
                skip_verify: self.standby_insecure_skip_tls_verify,
                min_version: self.tls.min_version,
            },
            server_name: self.standby_server_name,
            user: self.standby_user,
            etcdctl: self.standby_etcdctl,
            password_file: self.standby_password_file.clone(),
            password: login::password(self.standby_password_file, STANDBY_PASSWORD)?,
            timeout: self.standby_timeout,
        };
        let mut client = client.check()?;
        let for_discovery = client.cluster(Role::STANDBY, Duration::ZERO);
        client.peer_port =
            self.peers.check(for_discovery, &client.connection_flags, self.tls.min_version)?;
        Ok(client)
    }

    /// The minimum TLS version for all connections.
    pub fn min_version(&self) -> MinVersion {
        self.tls.min_version
    }
}

impl PrimaryArgs {
    /// The client URLs, which may have no scheme yet.
    pub fn endpoints(&self) -> Vec<String> {
        self.primary_endpoints.concat()
    }

    /// Validates the options. Returns `None` if no endpoint is set.
    pub fn check(self, min_version: MinVersion) -> Result<Option<ClusterConfig>, Fatal> {
        let endpoints = self.endpoints();
        if endpoints.is_empty() {
            return Ok(None);
        }
        let client = ClientOptions {
            endpoints,
            site: self.primary_site,
            extra_options: Vec::new(),
            tls_options: TlsOptions {
                link: Link::Primary,
                cert: self.primary_cert,
                key: self.primary_key,
                trusted_ca: self.primary_cacert,
                skip_verify: self.primary_insecure_skip_tls_verify,
                min_version,
            },
            server_name: self.primary_server_name,
            user: self.primary_user,
            etcdctl: self.primary_etcdctl,
            password_file: self.primary_password_file.clone(),
            password: login::password(self.primary_password_file, PRIMARY_PASSWORD)?,
            timeout: PRIMARY_TIMEOUT,
        };
        Ok(Some(client.check()?.with_promoted_fallback()))
    }

    /// Like `check`, for a command that needs the primary. `missing` is the error message if no
    /// endpoint is set.
    pub fn required(
        self,
        min_version: MinVersion,
        missing: impl ToMessage,
    ) -> Result<ClusterConfig, Fatal> {
        let client = self.check(min_version)?;
        client.ok_or_else(|| Fatal::new(Cause::Usage, missing).with_id(NOTHING_SELECTED))
    }
}

/// The request timeout for the primary, which responds within milliseconds if it has a quorum.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a command retries a request: long enough for a leader election.
const RETRY_FOR: Duration = Duration::from_secs(10);

struct ClientOptions {
    endpoints: Vec<String>,
    site: Option<NamedSite>,
    /// Additional options for [`ConnectionFlags::extra_options`].
    extra_options: Vec<String>,
    tls_options: TlsOptions,
    server_name: Option<String>,
    user: Option<String>,
    etcdctl: Option<EtcdctlLogin>,
    password_file: Option<PathBuf>,
    password: Option<Secret>,
    timeout: Duration,
}

impl ClientOptions {
    fn check(self) -> Result<ClusterConfig, Fatal> {
        // As in etcdctl, a bare HOST:PORT uses TLS if any TLS option is set.
        let scheme = self.tls_options.given().map_or("http", |_| "https");
        let complete = |url: String| {
            if url.contains("://") { url } else { format!("{scheme}://{url}") }
        };
        let endpoints: Vec<String> = self.endpoints.into_iter().map(complete).collect();
        let TlsOptions { cert, key, trusted_ca, skip_verify, .. } = &self.tls_options;
        let files = [("cacert", trusted_ca), ("cert", cert), ("key", key)];
        let files = files.map(|(option, file)| Some((option, absolute(file.as_ref()?))));
        let role = self.tls_options.link.name();
        let name = self.server_name.iter().map(|name| format!("--{role}-server-name={name}"));
        let mut connection_flags = ConnectionFlags {
            endpoints: endpoints.clone(),
            files: files.into_iter().flatten().collect(),
            skips_verify: *skip_verify,
            user: None,
            password_file: self.password_file.as_deref().map(absolute),
            extra_options: name.chain(self.extra_options).collect(),
            site: self.site,
            etcdctl_variables: self.etcdctl.as_ref().map(|login| login.variables.clone()),
        };
        let tls_url = endpoints.iter().find(|url| url.starts_with("https:"));
        let tls = self
            .tls_options
            .load(tls_url, |settings| TlsSettings { server_name: self.server_name, ..settings })?;
        let certified = tls.as_ref().and_then(Tls::common_name);
        let of_etcdctl = self.etcdctl.and_then(|login| login.password);
        let OwnLogin { user, access, password } =
            OwnLogin::new(self.user, self.password.or(of_etcdctl), certified)?;
        connection_flags.user = password.is_some().then(|| user.clone());
        let credentials = password.map(|password| Credentials { name: user.clone(), password });
        Ok(ClusterConfig {
            endpoints,
            user,
            access,
            session: AuthSession::new(credentials)
                .with_password_file(self.password_file.and_then(login::rereadable))
                .with_tls(tls),
            timeout: self.timeout,
            connection_flags,
            peer_port: None,
        })
    }
}
