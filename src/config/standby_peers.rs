//! The options for ordered writes through the standby's peer port. The TLS options mirror those for
//! the primary's peer URLs.

use std::path::PathBuf;

use etcd_syncer_base::command_hints::ConnectionFlags;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::{Cluster, PeerUrls};
use etcd_syncer_net::tls::{Link, MinVersion, TlsSettings};
use etcd_syncer_replica::standby::PeerPort;

use super::error::needs;
use super::tls_options::TlsOptions;
use super::url::{self, Urls};
use super::values::{absolute, choice};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OrderedWrites {
    Auto,
    Off,
}

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Standby")]
pub(super) struct StandbyPeerArgs {
    /// Peer URLs of all members of the standby, or auto to read them from its member list.
    /// Recommended: enables ordered writes, which preserve the primary's history at its full write
    /// rate.
    #[arg(
        long,
        env = "ETCD_SYNCER_STANDBY_PEER_URLS",
        value_delimiter = ',',
        value_parser = url::PEER,
        value_name = "URL,.."
    )]
    standby_peer_urls: Vec<Urls>,

    /// Whether to write through the standby's peer port if its URLs are set, as they are by default
    /// with sites (auto), or only through the client API (off).
    #[arg(
        long,
        env = "ETCD_SYNCER_ORDERED_WRITES",
        default_value = "auto",
        value_parser = choice(&[("auto", OrderedWrites::Auto), ("off", OrderedWrites::Off)])
    )]
    ordered_writes: OrderedWrites,

    /// Client certificate for --standby-peer-urls. It grants full control of the standby,
    /// regardless of auth. [default, without any such TLS option: --standby-cert, with
    /// --standby-key and --standby-cacert]
    #[arg(long, env = "ETCD_SYNCER_STANDBY_PEER_CERT_FILE", value_name = "FILE")]
    standby_peer_cert_file: Option<PathBuf>,

    /// Private key for --standby-peer-cert-file.
    #[arg(long, env = "ETCD_SYNCER_STANDBY_PEER_KEY_FILE", value_name = "FILE")]
    standby_peer_key_file: Option<PathBuf>,

    /// CA certificates that verify the peer certificates of the standby's members.
    #[arg(long, env = "ETCD_SYNCER_STANDBY_PEER_TRUSTED_CA_FILE", value_name = "FILE")]
    standby_peer_trusted_ca_file: Option<PathBuf>,

    /// Certificate revocation list for the standby's peer certificates.
    #[arg(long, env = "ETCD_SYNCER_STANDBY_PEER_CRL_FILE", value_name = "FILE")]
    standby_peer_crl_file: Option<PathBuf>,

    /// Skip verification of the standby's peer certificates; needed if its members run with
    /// --peer-auto-tls. An attacker on that connection can then read the replicated values.
    #[arg(long, env = "ETCD_SYNCER_STANDBY_PEER_INSECURE_SKIP_TLS_VERIFY")]
    standby_peer_insecure_skip_tls_verify: bool,
}

impl StandbyPeerArgs {
    pub(super) fn is_off(&self) -> bool {
        self.ordered_writes == OrderedWrites::Off
    }

    /// These options as arguments for a suggested command.
    pub(super) fn options(&self) -> Vec<String> {
        let urls = self.standby_peer_urls.concat().join(",");
        let mut options = Vec::new();
        if !urls.is_empty() {
            options.push(format!("--standby-peer-urls={urls}"));
        }
        let files = [
            ("cert", &self.standby_peer_cert_file),
            ("key", &self.standby_peer_key_file),
            ("trusted-ca", &self.standby_peer_trusted_ca_file),
            ("crl", &self.standby_peer_crl_file),
        ];
        for (name, file) in files {
            if let Some(file) = file.as_deref().map(absolute) {
                options.push(format!("--standby-peer-{name}-file={}", file.display()));
            }
        }
        if self.standby_peer_insecure_skip_tls_verify {
            options.push("--standby-peer-insecure-skip-tls-verify".to_owned());
        }
        if self.is_off() {
            options.push("--ordered-writes=off".to_owned());
        }
        options
    }

    /// Validates the options. Returns `None` if no peer URL is set, or ordered writes are off.
    pub(super) fn check(
        self,
        client: Cluster,
        flags: &ConnectionFlags,
        min_version: MinVersion,
    ) -> Result<Option<PeerPort>, Fatal> {
        if self.is_off() {
            return Ok(None);
        }
        let urls = self.standby_peer_urls.concat();
        let tls_options = TlsOptions {
            link: Link::StandbyPeer,
            cert: self.standby_peer_cert_file,
            key: self.standby_peer_key_file,
            trusted_ca: self.standby_peer_trusted_ca_file,
            skip_verify: self.standby_peer_insecure_skip_tls_verify,
            min_version,
        };
        if urls.is_empty() {
            let needs_urls = |option: &str| needs(option, "--standby-peer-urls");
            return tls_options.given().map(needs_urls).map_or(Ok(None), Err);
        }
        let urls = url::unless_auto("standby-peer-urls", urls)?;
        // Discovered URLs use TLS if the client URLs do, or if a peer option asks for it.
        let tls_option = tls_options.given().filter(|_| urls.is_none()).map(str::to_owned);
        let mut given = urls.as_ref().unwrap_or(&flags.endpoints).iter();
        let tls_url = given.find(|url| url.starts_with("https:")).or(tls_option.as_ref());
        let tls_options = tls_options.or_files_of(Some(flags), tls_url.is_some());
        let tls = tls_options.load(tls_url, |settings| TlsSettings {
            revoked: self.standby_peer_crl_file,
            ..settings
        })?;
        let discovered = || PeerUrls::discovered(client, tls.is_some());
        let urls = urls.map_or_else(discovered, PeerUrls::configured);
        Ok(Some(PeerPort::new(urls, tls)))
    }
}
