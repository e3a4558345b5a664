//! The kinds of connection (links) that have their own TLS options, and the settings of each. Pure.

use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Link {
    /// Between the primary's members and the learner, in both directions.
    Peer,
    /// To the primary's client URLs.
    Primary,
    /// To the standby's client URLs.
    Standby,
    /// To the standby's peer URLs.
    StandbyPeer,
    /// To etcd-syncer's status port.
    Status,
    #[strum(serialize = "zookeeper")]
    ZooKeeper,
}

/// The names of a link's options, for messages.
#[derive(Clone, Copy, Debug)]
pub struct OptionNames {
    pub cert: &'static str,
    pub key: &'static str,
    pub trusted_ca: &'static str,
    pub skip_verify: &'static str,
}

impl Link {
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Only the two peer links have a revocation list.
    pub(super) fn crl_option(self) -> &'static str {
        if self == Self::StandbyPeer { "--standby-peer-crl-file" } else { "--peer-crl-file" }
    }

    pub fn options(self) -> OptionNames {
        match self {
            Self::Peer => OptionNames {
                cert: "--peer-cert-file",
                key: "--peer-key-file",
                trusted_ca: "--peer-trusted-ca-file",
                skip_verify: "--peer-insecure-skip-tls-verify",
            },
            Self::Primary => OptionNames {
                cert: "--primary-cert",
                key: "--primary-key",
                trusted_ca: "--primary-cacert",
                skip_verify: "--primary-insecure-skip-tls-verify",
            },
            Self::Standby => OptionNames {
                cert: "--standby-cert",
                key: "--standby-key",
                trusted_ca: "--standby-cacert",
                skip_verify: "--standby-insecure-skip-tls-verify",
            },
            Self::StandbyPeer => OptionNames {
                cert: "--standby-peer-cert-file",
                key: "--standby-peer-key-file",
                trusted_ca: "--standby-peer-trusted-ca-file",
                skip_verify: "--standby-peer-insecure-skip-tls-verify",
            },
            Self::ZooKeeper => OptionNames {
                cert: "--zookeeper-cert",
                key: "--zookeeper-key",
                trusted_ca: "--zookeeper-cacert",
                skip_verify: "--zookeeper-insecure-skip-tls-verify",
            },
            Self::Status => OptionNames {
                cert: "--status-cert-file",
                key: "--status-key-file",
                trusted_ca: "--status-trusted-ca-file",
                skip_verify: "",
            },
        }
    }
}

#[derive(Clone, Debug)]
pub struct TlsSettings {
    pub link: Link,
    /// The local certificate and its key, which may be in the same file.
    pub pair: Option<KeyPairPaths>,
    /// Without trusted CAs, no client certificate is requested, and servers are not verified.
    pub trusted_ca: Option<PathBuf>,
    pub revoked: Option<PathBuf>,
    /// If not empty, only certificates with one of these common names are accepted.
    pub allowed_names: Vec<String>,
    /// If not empty, only certificates for one of these hosts are accepted.
    pub allowed_hosts: Vec<String>,
    /// Reject a peer whose certificate does not list its address.
    pub verifies_client_address: bool,
    /// The host name to verify in servers' certificates, if it differs from the host in their URL.
    pub server_name: Option<String>,
    /// The host in etcd-syncer's advertised URL, for which the local certificate must be valid.
    pub advertised_host: Option<String>,
    pub min_version: MinVersion,
}

/// The paths of a certificate and its key. `cert` contains the certificate followed by its chain.
#[derive(Clone, Debug)]
pub struct KeyPairPaths {
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinVersion {
    #[default]
    Tls12,
    Tls13,
}

impl TlsSettings {
    pub fn new(link: Link) -> Self {
        Self {
            link,
            pair: None,
            trusted_ca: None,
            revoked: None,
            allowed_names: Vec::new(),
            allowed_hosts: Vec::new(),
            verifies_client_address: false,
            server_name: None,
            advertised_host: None,
            min_version: MinVersion::default(),
        }
    }

    pub fn has_no_files(&self) -> bool {
        self.pair.is_none() && self.trusted_ca.is_none()
    }
}
