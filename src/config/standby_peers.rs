//! The options for ordered writes through the standby's peer port. The TLS options mirror those for
//! the primary's peer URLs.

use std::path::PathBuf;

use etcd_syncer_base::command_hints::ConnectionFlags;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::{Cluster, PeerUrls};
use etcd_syncer_net::tls::{Link, MinVersion, TlsSettings};
use etcd_syncer_replica::standby::{PeerPort, PortChoice};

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
    /// Peer URLs of all members of the standby for ordered writes, or auto to read them from its
    /// member list. [default: auto, but without a warning if they are unusable]
    #[arg(
        long,
        env = "ETCD_SYNCER_STANDBY_PEER_URLS",
        value_delimiter = ',',
        value_parser = url::PEER,
        value_name = "URL,.."
    )]
    standby_peer_urls: Vec<Urls>,

    /// Whether to write through the standby's peer port if it is usable (auto), or only through the
    /// client API (off).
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
    fn is_off(&self) -> bool {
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

    /// Validates the options. Returns `None` if ordered writes are off, or lack a CA.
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
        let is_default = urls.is_empty() && tls_options.given().is_none();
        let urls = url::unless_auto("standby-peer-urls", urls)?.filter(|urls| !urls.is_empty());
        // Discovered URLs use TLS if the client URLs do, or if a peer option asks for it.
        let tls_option = tls_options.given().filter(|_| urls.is_none()).map(str::to_owned);
        let mut given = urls.as_ref().unwrap_or(&flags.endpoints).iter();
        let tls_url = given.find(|url| url.starts_with("https:")).or(tls_option.as_ref());
        let tls_options = tls_options.or_files_of(Some(flags), tls_url.is_some());
        if is_default && tls_url.is_some() && tls_options.trusted_ca.is_none() {
            return Ok(None);
        }
        let tls = tls_options.load(tls_url, |settings| TlsSettings {
            revoked: self.standby_peer_crl_file,
            ..settings
        })?;
        let discovered = || PeerUrls::discovered(client, tls.is_some());
        let urls = urls.map_or_else(discovered, PeerUrls::configured);
        let choice = if is_default { PortChoice::Default } else { PortChoice::Configured };
        Ok(Some(PeerPort::new(urls, tls, choice)))
    }
}
