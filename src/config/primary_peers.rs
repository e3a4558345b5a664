//! The options of the raft source: the peer URLs and TLS settings for connections to and from the
//! primary's members. The TLS options have the same names as etcd's.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::{PeerUrls, Role};
use etcd_syncer_net::tls::{Link, MinVersion, Target, Tls, TlsSettings};
use itertools::Itertools as _;

use super::ClusterConfig;
use super::tls_options::TlsOptions;
use super::url::{self, Listen, Urls};
use super::values::{listed, required};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Primary")]
pub struct PeerArgs {
    /// URL at which the primary's members reach this instance: the peer URL that `attach` or
    /// `etcdctl member add` registers for the learner.
    #[arg(
        long,
        env = "ETCD_SYNCER_ADVERTISE_PEER_URL",
        value_parser = url::ADVERTISED,
        value_name = "URL"
    )]
    advertise_peer_url: Option<String>,

    /// Peer URLs of the primary's members, separated by commas. One reachable member is enough.
    /// [default: from the member list at --primary-endpoints]
    #[arg(
        long,
        env = "ETCD_SYNCER_PRIMARY_PEER_URLS",
        value_delimiter = ',',
        value_parser = url::PEER,
        value_name = "URL,.."
    )]
    primary_peer_urls: Vec<Urls>,

    /// URL on which to listen for the primary's members. [default: the scheme and port of
    /// --advertise-peer-url, on all interfaces]
    #[arg(
        long,
        env = "ETCD_SYNCER_LISTEN_PEER_URL",
        value_parser = url::LISTEN,
        value_name = "URL"
    )]
    listen_peer_url: Option<Listen>,

    /// Advertised peer URLs of the stream's other instances; this instance's may be among them.
    /// `attach` registers all of them for the learner.
    #[arg(
        long,
        env = "ETCD_SYNCER_REPLICA_PEER_URLS",
        value_delimiter = ',',
        value_parser = url::REPLICAS,
        value_name = "URL,.."
    )]
    replica_peer_urls: Vec<Urls>,

    /// Peer certificate of etcd-syncer, for incoming and outgoing connections. It needs serverAuth
    /// and clientAuth, and must include the host of --advertise-peer-url and the source address
    /// that the members see. [default, without any peer TLS option: --primary-cert, with
    /// --primary-key and --primary-cacert]
    #[arg(long, env = "ETCD_SYNCER_PEER_CERT_FILE", value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,

    /// Private key for --peer-cert-file.
    #[arg(long, env = "ETCD_SYNCER_PEER_KEY_FILE", value_name = "FILE")]
    peer_key_file: Option<PathBuf>,

    /// CA certificates that verify the peer certificates of the primary's members.
    #[arg(long, env = "ETCD_SYNCER_PEER_TRUSTED_CA_FILE", value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,

    /// Accept only peer certificates with one of these common names.
    #[arg(
        long,
        env = "ETCD_SYNCER_PEER_CERT_ALLOWED_CN",
        value_delimiter = ',',
        value_name = "NAME,.."
    )]
    peer_cert_allowed_cn: Vec<String>,

    /// Accept only peer certificates that are valid for one of these hosts.
    #[arg(
        long,
        env = "ETCD_SYNCER_PEER_CERT_ALLOWED_HOSTNAME",
        value_delimiter = ',',
        value_name = "HOST,.."
    )]
    peer_cert_allowed_hostname: Vec<String>,

    /// Reject a member whose certificate does not include the address that it connects from, as
    /// etcd does. Set it to false if the members connect through NAT.
    #[arg(long, env = "ETCD_SYNCER_PEER_VERIFY_CLIENT_SAN", default_value_t = true)]
    peer_verify_client_san: bool,

    /// Certificate revocation list. A peer certificate whose serial number is listed is rejected.
    #[arg(long, env = "ETCD_SYNCER_PEER_CRL_FILE", value_name = "FILE")]
    peer_crl_file: Option<PathBuf>,

    /// Skip verification of the primary's peer certificates; needed if its members run with
    /// --peer-auto-tls. Anyone who can reach the peer port can then write to the standby.
    #[arg(long, env = "ETCD_SYNCER_PEER_INSECURE_SKIP_TLS_VERIFY")]
    peer_insecure_skip_tls_verify: bool,
}

/// The validated settings of the raft source.
#[derive(Clone, Debug)]
pub struct RaftSettings {
    /// The peer URLs of the primary's members.
    pub urls: PeerUrls,
    pub listen: SocketAddr,
    /// Whether the peer port is served with TLS.
    pub listens_with_tls: bool,
    /// The peer URL that identifies the learner in the primary's member list, in canonical form.
    pub advertise: String,
    /// The advertised URLs of all instances, starting with this one.
    pub learner_urls: Vec<String>,
    /// None if no URL begins with `https://`.
    pub tls: Option<Tls>,
}

impl PeerArgs {
    pub(super) fn names_primary(&self) -> bool {
        !self.primary_peer_urls.is_empty()
    }

    pub(super) fn check(
        self,
        primary: Option<&ClusterConfig>,
        min_version: MinVersion,
    ) -> Result<RaftSettings, Fatal> {
        let given = self.primary_peer_urls.concat();
        let given = url::unless_auto("primary-peer-urls", given)?.unwrap_or_default();
        let client = primary.filter(|_| given.is_empty());
        required("primary-endpoints", (client.is_some() || !given.is_empty()).then_some(()))?;
        let advertise = required("advertise-peer-url", self.advertise_peer_url)?;
        let listen = self.listen_peer_url.or_else(|| url::listen_url_for(&advertise));
        let listen = required("listen-peer-url", listen)?;
        let tls_options = TlsOptions {
            link: Link::Peer,
            cert: self.peer_cert_file,
            key: self.peer_key_file,
            trusted_ca: self.peer_trusted_ca_file,
            skip_verify: self.peer_insecure_skip_tls_verify,
            min_version,
        };
        let tls_listen_url = listen.is_tls.then_some(&listen.url);
        let tls_url = given
            .iter()
            .chain([&advertise])
            .filter(|url| url.starts_with("https:"))
            .chain(tls_listen_url)
            .next();
        let files = primary.map(|primary| &primary.connection_flags);
        let tls_options = tls_options.or_files_of(files, tls_url.is_some());
        let tls = tls_options.load(tls_url, |settings| TlsSettings {
            revoked: self.peer_crl_file,
            allowed_names: listed(&self.peer_cert_allowed_cn).map(String::from).collect(),
            allowed_hosts: listed(&self.peer_cert_allowed_hostname).map(String::from).collect(),
            verifies_client_address: self.peer_verify_client_san,
            advertised_host: Target::parse(&advertise).ok().map(|target| target.host),
            ..settings
        })?;
        let learner_urls = [vec![advertise.clone()], self.replica_peer_urls.concat()];
        Ok(RaftSettings {
            learner_urls: learner_urls.into_iter().flatten().unique().collect(),
            urls: match client.map(|primary| primary.cluster(Role::PRIMARY, Duration::ZERO)) {
                Some(client) => PeerUrls::discovered(client, advertise.starts_with("https:")),
                None => PeerUrls::configured(given),
            },
            listen: listen.address,
            listens_with_tls: listen.is_tls,
            advertise,
            tls,
        })
    }
}
