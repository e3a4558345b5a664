//! Connection errors, with messages that tell the operator what to change. Pure.

use std::io;
use std::time::Duration;

use rustls::AlertDescription;

use super::certificate_error::CertificateFault;
use crate::text::{Escape as _, without_hints};

/// `who` is the remote end, as host and port or as an IP address.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("cannot resolve {host}: {why}")]
    Unresolved { host: String, why: io::Error },
    #[error("{who}: this looks like a peer port; client URLs usually end in 2379")]
    PeerPort { who: String },
    #[error("connect to {who}: {why}")]
    Unreachable { who: String, why: io::Error },
    #[error("the certificate of {who} {fault}")]
    RemoteCertificate {
        who: String,
        fault: CertificateFault,
    },
    #[error("{who} refuses us: {name} {fault}")]
    LocalCertificate {
        who: String,
        name: String,
        fault: CertificateFault,
    },
    /// The remote end rejected the local certificate, although local checks find no problem with
    /// it.
    #[error(
        "{who} refuses {name} ({alert:?}): it must trust {}, the CA that signed it",
        issuer.in_quotes()
    )]
    LocalCertificateUntrusted {
        who: String,
        name: String,
        alert: AlertDescription,
        issuer: String,
    },
    #[error("{who} wants to see a certificate: set {option}")]
    LocalCertificateMissing { who: String, option: &'static str },
    #[error("{who} presents no certificate, as members of a cluster with TLS do")]
    RemoteCertificateMissing { who: String },
    #[error("{who} speaks plain HTTP: use http:// in its URL")]
    PlainServer { who: String },
    #[error("{who} speaks plain HTTP, and this port TLS: use https:// in the URL of this port")]
    PlainClient { who: String },
    #[error("{who} speaks TLS: use https:// in its URL")]
    TlsServer { who: String },
    #[error("{who} speaks TLS, and this port plain HTTP: use http:// in the URL of this port")]
    TlsClient { who: String },
    /// Members send no alert for a revoked certificate.
    #[error(
        "{who} hung up when it had seen {name}: look for its serial number, {serial}, in the \
         revocation list there"
    )]
    HungUpAfterCertificate {
        who: String,
        name: String,
        serial: String,
    },
    #[error("{who} hung up without an answer")]
    HungUp { who: String },
    #[error("{0} does not let us connect within {1:?}")]
    ConnectTimeout(String, Duration),
    #[error("{0} speaks TLS: set the options for that too, see --help")]
    TlsNotConfigured(String),
    #[error("no certificate can be for {0:?}")]
    NoHost(String),
    #[error("speak TLS with {who}: {why}")]
    Other { who: String, why: io::Error },
}

/// Joins the failures of several servers into one message: all causes, then each hint once.
#[must_use]
pub fn join_failures(failures: impl IntoIterator<Item = String>) -> String {
    let (mut causes, mut hints) = (Vec::new(), Vec::new());
    for failure in failures {
        let cause = without_hints(&failure);
        let hint = failure[cause.len()..].to_owned();
        causes.push(cause.to_owned());
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }
    causes.join("; ") + &hints.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_follow_all_causes_once() {
        let failures = ["a: x; hint: h", "b: y", "c: x; hint: h"].map(str::to_owned);
        assert_eq!(join_failures(failures), "a: x; b: y; c: x; hint: h");
    }
}
