//! Connection errors, with messages that tell the operator what to change. Pure.

use std::error::Error;
use std::io;
use std::time::Duration;

use rustls::AlertDescription;

use super::certificate_error::CertificateFault;
use crate::text::Escape as _;

/// `who` is the remote end, as host and port or as an IP address.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("cannot resolve {host}: {why}")]
    Unresolved { host: String, why: io::Error },
    #[error(
        "{who}: this looks like a peer port; hint: use a client URL, which usually ends in 2379"
    )]
    PeerPort { who: String },
    #[error("cannot connect to {who}: {why}")]
    Unreachable { who: String, why: io::Error },
    #[error("the certificate of {who} {fault}")]
    RemoteCertificate {
        who: String,
        fault: CertificateFault,
    },
    #[error("{who} rejected the connection: {name} {fault}")]
    LocalCertificate {
        who: String,
        name: String,
        fault: CertificateFault,
    },
    /// The remote end rejected the local certificate, although local checks find no problem with
    /// it.
    #[error(
        "{who} rejected {name} ({alert:?}); hint: it does not trust {}, the CA that signed the \
         certificate: check that this is the certificate for that cluster",
        issuer.in_quotes()
    )]
    LocalCertificateUntrusted {
        who: String,
        name: String,
        alert: AlertDescription,
        issuer: String,
    },
    #[error("{who} requires a client certificate; hint: set {option}")]
    LocalCertificateMissing { who: String, option: &'static str },
    #[error("{who} presented no certificate, although members of a cluster with TLS always do")]
    RemoteCertificateMissing { who: String },
    #[error("{who} uses plain HTTP; hint: use http:// in its URL")]
    PlainServer { who: String },
    #[error(
        "{who} uses plain HTTP, but this port uses TLS; hint: use https:// in the URL of this \
         port"
    )]
    PlainClient { who: String },
    #[error("{who} uses TLS; hint: use https:// in its URL")]
    TlsServer { who: String },
    #[error(
        "{who} uses TLS, but this port uses plain HTTP; hint: use http:// in the URL of this port"
    )]
    TlsClient { who: String },
    /// Members send no alert for a revoked certificate.
    #[error(
        "{who} closed the connection after receiving {name}; hint: check whether its serial \
         number, {serial}, is in that host's revocation list"
    )]
    HungUpAfterCertificate {
        who: String,
        name: String,
        serial: String,
    },
    #[error("{who} closed the connection without a response")]
    HungUp { who: String },
    #[error("cannot connect to {0}: timed out after {1:?}")]
    ConnectTimeout(String, Duration),
    #[error(
        "{0} uses TLS, but TLS is not configured for this connection; hint: set the TLS options \
         (see --help)"
    )]
    TlsNotConfigured(String),
    #[error("{0:?} is not a valid host name for a certificate")]
    NoHost(String),
    #[error("TLS connection with {who} failed: {why}")]
    Other { who: String, why: io::Error },
}

impl ConnectionError {
    /// True if a server is running at the address, and the two ends cannot agree on a connection.
    /// A load balancer without a backend only closes the connection, which proves nothing.
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Unresolved { .. }
            | Self::Unreachable { .. }
            | Self::ConnectTimeout(..)
            | Self::HungUp { .. } => false,
            Self::Other { why, .. } => why.get_ref().is_some_and(|it| it.is::<rustls::Error>()),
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
#[error("{text}")]
pub struct Diagnosis {
    text: String,
    is_rejection: bool,
}

impl From<&ConnectionError> for Diagnosis {
    fn from(error: &ConnectionError) -> Self {
        Self {
            text: error.to_string(),
            is_rejection: error.is_rejection(),
        }
    }
}

/// True if `error` or one of its causes [is a rejection](ConnectionError::is_rejection).
#[must_use]
pub fn is_caused_by_rejection(error: &(dyn Error + 'static)) -> bool {
    if let Some(diagnosis) = error.downcast_ref::<Diagnosis>() {
        return diagnosis.is_rejection;
    }
    if let Some(error) = error.downcast_ref::<ConnectionError>() {
        return error.is_rejection();
    }
    // The source of an I/O error skips the error that it wraps.
    match error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref)
    {
        Some(wrapped) => is_caused_by_rejection(wrapped),
        None => error.source().is_some_and(is_caused_by_rejection),
    }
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
            (
                ConnectionError::RemoteCertificate { who: who(), fault },
                true,
            ),
            (ConnectionError::PlainServer { who: who() }, true),
            (ConnectionError::TlsServer { who: who() }, true),
            (other(io::Error::other(alert)), true),
            (other(io::ErrorKind::UnexpectedEof.into()), false),
            (ConnectionError::HungUp { who: who() }, false),
            (
                ConnectionError::ConnectTimeout(who(), Duration::ZERO),
                false,
            ),
        ] {
            let copy = Diagnosis::from(&error);
            assert_eq!(is_caused_by_rejection(&copy), expected, "{copy}");
            let wrapped = io::Error::other(error);
            assert_eq!(is_caused_by_rejection(&wrapped), expected, "{copy}");
        }
    }
}
