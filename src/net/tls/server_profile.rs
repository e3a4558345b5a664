//! Reads what a server's handshake tells a client: its names, and the certificates that it accepts.

use std::time::Duration;

use etcd_syncer_base::text::{Message, ToMessage as _, message};

use super::certificate::{Certificate, Host};
use super::verifier::Issuers;
use super::{Stream, Target, Tls};

const CONNECT_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct ServerProfile {
    /// `None` without TLS.
    certificate: Option<Certificate>,
    /// `None` if clients need no certificate.
    pub accepted_issuers: Option<Issuers>,
}

impl ServerProfile {
    pub async fn read(url: &str, tls: Option<&Tls>) -> Result<Self, Message> {
        let target = Target::parse(url)?;
        let connecting = tokio::time::timeout(CONNECT_WITHIN, Stream::connect(&target, tls, None));
        let stream = connecting.await.map_err(|_| message!["{url} does not respond"])?;
        let stream = stream.map_err(|error| error.to_message())?;
        let accepted_issuers = stream.accepted_issuers();
        Ok(Self { certificate: stream.peer_certificate(), accepted_issuers })
    }

    pub fn has_tls(&self) -> bool {
        self.certificate.is_some()
    }

    pub fn matches(&self, host: &str) -> bool {
        self.certificate.as_ref().is_some_and(|certificate| certificate.matches_host(host))
    }

    /// The DNS names. An IP address cannot move to another site.
    pub fn dns_names(&self) -> impl Iterator<Item = &str> {
        let hosts = self.certificate.iter().flat_map(|certificate| &certificate.hosts);
        hosts.filter_map(|host| match host {
            Host::Name(name) => Some(name.as_str()),
            Host::Address(_) => None,
        })
    }
}
