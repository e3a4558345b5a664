//! The reason for rejecting a certificate, and the parts of its messages. Pure.

use std::time::SystemTime;

use etcd_syncer_base::text::{Message, ToMessage, message};
use itertools::Itertools as _;
use rustls::CertificateError;

use super::certificate::Host;

/// Why a certificate is rejected.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct CertificateFault {
    /// Selects the TLS alert that the remote end receives.
    pub(super) alert: CertificateError,
    /// Follows the certificate's description: "our certificate /x/tls.crt expired at ..".
    pub(super) message: Message,
}

impl CertificateFault {
    pub(super) fn expired(at: SystemTime) -> Self {
        let at = shown(at);
        let message = message!["expired at {at}", hint = "renew the certificate"];
        Self { alert: CertificateError::Expired, message }
    }

    pub(super) fn not_yet_valid(from: SystemTime, now: SystemTime) -> Self {
        let message = message![
            format!("is not valid before {}, but the local time is {}", shown(from), shown(now)),
            hint = "check the clocks"
        ];
        Self { alert: CertificateError::NotValidYet, message }
    }

    pub(super) fn unusable(why: impl ToMessage) -> Self {
        Self { alert: CertificateError::BadEncoding, message: message!["cannot be used: ", why] }
    }
}

pub(super) fn list(hosts: &[Host]) -> String {
    if hosts.is_empty() {
        return "no host".to_owned();
    }
    hosts.iter().join(", ")
}

/// Formats a serial number as `openssl x509 -serial` does.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

pub(super) fn shown(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}
