//! Reads the names for which a server's certificate is valid.

use std::time::Duration;

use etcd_syncer_base::text::{Message, ToMessage as _, message};

use super::certificate::{Certificate, Host};
use super::{Stream, Target, Tls};

const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// A server without TLS has no names.
#[derive(Debug)]
pub struct ServerNames(Option<Certificate>);

impl ServerNames {
    pub async fn read(url: &str, tls: Option<&Tls>) -> Result<Self, Message> {
        let target = Target::parse(url)?;
        let connecting = tokio::time::timeout(CONNECT_WITHIN, Stream::connect(&target, tls, None));
        let stream = connecting.await.map_err(|_| message!["{url} does not respond"])?;
        Ok(Self(stream.map_err(|error| error.to_message())?.peer_certificate()))
    }

    pub fn matches(&self, host: &str) -> bool {
        self.0.as_ref().is_some_and(|certificate| certificate.matches_host(host))
    }

    /// The DNS names. An IP address cannot move to another site.
    pub fn dns_names(&self) -> impl Iterator<Item = &str> {
        let hosts = self.0.iter().flat_map(|certificate| &certificate.hosts);
        hosts.filter_map(|host| match host {
            Host::Name(name) => Some(name.as_str()),
            Host::Address(_) => None,
        })
    }
}
