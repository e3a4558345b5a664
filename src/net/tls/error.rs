//! Connection errors, with messages that tell the operator what to change. Pure.

use std::error::Error;
use std::io;
use std::time::Duration;

use etcd_syncer_base::text::{Escape as _, Message, ToMessage, message};
use rustls::AlertDescription;

use super::certificate_error::CertificateFault;

/// `who` is the remote end, as host and port or as an IP address.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ConnectionError {
    Unresolved {
        host: String,
        why: io::Error,
    },
    PeerPort {
        who: String,
    },
    Unreachable {
        who: String,
        why: io::Error,
    },
    RemoteCertificate {
        who: String,
        fault: CertificateFault,
    },
    LocalCertificate {
        who: String,
        name: String,
        fault: CertificateFault,
    },
    /// The remote end rejected the local certificate, although local checks find no problem with
    /// it.
    LocalCertificateUntrusted {
        who: String,
        name: String,
        alert: AlertDescription,
        issuer: String,
    },
    LocalCertificateMissing {
        who: String,
        option: &'static str,
    },
    RemoteCertificateMissing {
        who: String,
    },
    PlainServer {
        who: String,
    },
    PlainClient {
        who: String,
    },
    TlsServer {
        who: String,
    },
    TlsClient {
        who: String,
    },
    /// Members send no alert for a revoked certificate.
    HungUpAfterCertificate {
        who: String,
        name: String,
        serial: String,
    },
    HungUp {
        who: String,
    },
    ConnectTimeout(String, Duration),
    TlsNotConfigured(String),
    NoHost(String),
    Other {
        who: String,
        why: io::Error,
    },
}

impl ToMessage for ConnectionError {
    fn to_message(&self) -> Message {
        match self {
            Self::Unresolved { host, why } => message!["cannot resolve {host}: {why}"],
            Self::PeerPort { who } => message![
                "{who}: this looks like a peer port",
                hint = "use a client URL, which usually ends in 2379"
            ],
            Self::Unreachable { who, why } => message!["cannot connect to {who}: {why}"],
            Self::RemoteCertificate { who, fault } => message!["the certificate of {who} ", fault],
            Self::LocalCertificate { who, name, fault } => {
                message!["{who} rejected the connection: {name} ", fault]
            }
            Self::LocalCertificateUntrusted { who, name, alert, issuer } => message![
                "{who} rejected {name} ({alert:?})",
                hint = format!(
                    "it does not trust {}, the CA that signed the certificate: check that this is \
                     the certificate for that cluster",
                    issuer.in_quotes()
                )
            ],
            Self::LocalCertificateMissing { who, option } => {
                message!["{who} requires a client certificate", hint = "set {option}"]
            }
            Self::RemoteCertificateMissing { who } => message![
                "{who} presented no certificate, although members of a cluster with TLS always do"
            ],
            Self::PlainServer { who } => {
                message!["{who} uses plain HTTP", hint = "use http:// in its URL"]
            }
            Self::PlainClient { who } => message![
                "{who} uses plain HTTP, but this port uses TLS",
                hint = "use https:// in the URL of this port"
            ],
            Self::TlsServer { who } => message!["{who} uses TLS", hint = "use https:// in its URL"],
            Self::TlsClient { who } => message![
                "{who} uses TLS, but this port uses plain HTTP",
                hint = "use http:// in the URL of this port"
            ],
            Self::HungUpAfterCertificate { who, name, serial } => message![
                "{who} closed the connection after receiving {name}",
                hint =
                    "check whether its serial number, {serial}, is in that host's revocation list"
            ],
            Self::HungUp { who } => message!["{who} closed the connection without a response"],
            Self::ConnectTimeout(who, timeout) => {
                message!["cannot connect to {who}: timed out after {timeout:?}"]
            }
            Self::TlsNotConfigured(who) => message![
                "{who} uses TLS, but TLS is not configured for this connection",
                hint = "set the TLS options (see --help)"
            ],
            Self::NoHost(host) => message!["{host:?} is not a valid host name for a certificate"],
            Self::Other { who, why } => message!["TLS connection with {who} failed: {why}"],
        }
    }
}

impl ConnectionError {
    /// True if a server is running at the address, and the two ends cannot agree on a connection.
    /// A load balancer without a backend only closes the connection, which proves nothing.
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Unresolved { .. }
            | Self::Unreachable { .. }
            | Self::ConnectTimeout(..)
            | Self::HungUp { .. } => false,
            Self::Other { why, .. } => {
                why.get_ref().is_some_and(|inner| inner.is::<rustls::Error>())
            }
            Self::PeerPort { .. }
            | Self::RemoteCertificate { .. }
            | Self::LocalCertificate { .. }
            | Self::LocalCertificateUntrusted { .. }
            | Self::LocalCertificateMissing { .. }
            | Self::RemoteCertificateMissing { .. }
            | Self::PlainServer { .. }
            | Self::PlainClient { .. }
            | Self::TlsServer { .. }
            | Self::TlsClient { .. }
            | Self::HungUpAfterCertificate { .. }
            | Self::TlsNotConfigured(_)
            | Self::NoHost(_) => true,
        }
    }
}

/// A copy of a [`ConnectionError`], for each of the requests that shared the connection.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Diagnosis {
    message: Message,
    is_rejection: bool,
}

impl From<&ConnectionError> for Diagnosis {
    fn from(error: &ConnectionError) -> Self {
        Self { message: error.to_message(), is_rejection: error.is_rejection() }
    }
}

impl Diagnosis {
    /// Finds the connection error that a library has wrapped in `error`, or in one of its causes.
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(diagnosis) = error.downcast_ref::<Self>() {
            return Some(diagnosis.clone());
        }
        if let Some(error) = error.downcast_ref::<ConnectionError>() {
            return Some(error.into());
        }
        // The source of an I/O error skips the error that it wraps.
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Self::find(wrapped),
            None => error.source().and_then(Self::find),
        }
    }
}

impl ToMessage for Diagnosis {
    fn to_message(&self) -> Message {
        self.message.clone()
    }
}

/// True if `error` or one of its causes [is a rejection](ConnectionError::is_rejection).
pub fn is_caused_by_rejection(error: &(dyn Error + 'static)) -> bool {
    Diagnosis::find(error).is_some_and(|diagnosis| diagnosis.is_rejection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_of_the_server_is_a_rejection() {
        let who = || "host:2379".to_owned();
        let other = |why| ConnectionError::Other { who: who(), why };
        let alert = rustls::Error::AlertReceived(AlertDescription::ProtocolVersion);
        let at = std::time::UNIX_EPOCH;
        let fault = CertificateFault::Expired { at };
        for (error, expected) in [
            (ConnectionError::RemoteCertificate { who: who(), fault }, true),
            (ConnectionError::PlainServer { who: who() }, true),
            (ConnectionError::TlsServer { who: who() }, true),
            (other(io::Error::other(alert)), true),
            (other(io::ErrorKind::UnexpectedEof.into()), false),
            (ConnectionError::HungUp { who: who() }, false),
            (ConnectionError::ConnectTimeout(who(), Duration::ZERO), false),
        ] {
            let copy = Diagnosis::from(&error);
            assert_eq!(is_caused_by_rejection(&copy), expected, "{copy}");
            let wrapped = io::Error::other(error);
            assert_eq!(is_caused_by_rejection(&wrapped), expected, "{copy}");
        }
    }
}
