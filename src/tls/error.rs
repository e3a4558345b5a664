//! Connection errors, with messages that tell the operator what to change. Pure.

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

/// True if `error` contains a [`ConnectionError`] about either side's certificate, which shows that
/// the server is running. The gRPC client passes such errors on only as text.
#[must_use]
pub fn is_certificate_error(error: &str) -> bool {
    [
        "the certificate of ",
        " rejected the connection: ",
        "the CA that signed the certificate",
        " requires a client certificate",
        " closed the connection after receiving ",
    ]
    .iter()
    .any(|it| error.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_about_certificates_are_recognised() {
        let (who, name) = (|| "host:2379".to_owned(), || "a certificate".to_owned());
        let alert = AlertDescription::BadCertificate;
        for (error, expected) in [
            (
                ConnectionError::RemoteCertificate {
                    who: who(),
                    fault: CertificateFault::Expired {
                        at: std::time::UNIX_EPOCH,
                    },
                },
                true,
            ),
            (
                ConnectionError::LocalCertificate {
                    who: who(),
                    name: name(),
                    fault: CertificateFault::Expired {
                        at: std::time::UNIX_EPOCH,
                    },
                },
                true,
            ),
            (
                ConnectionError::LocalCertificateUntrusted {
                    who: who(),
                    name: name(),
                    alert,
                    issuer: name(),
                },
                true,
            ),
            (
                ConnectionError::LocalCertificateMissing {
                    who: who(),
                    option: "--primary-cert",
                },
                true,
            ),
            (
                ConnectionError::HungUpAfterCertificate {
                    who: who(),
                    name: name(),
                    serial: name(),
                },
                true,
            ),
            (ConnectionError::HungUp { who: who() }, false),
            (
                ConnectionError::ConnectTimeout(who(), Duration::ZERO),
                false,
            ),
        ] {
            assert_eq!(
                is_certificate_error(&error.to_string()),
                expected,
                "{error}"
            );
        }
    }
}
