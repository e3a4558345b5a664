//! The reasons for rejecting a certificate, and their messages. Pure.

use std::fmt;
use std::net::IpAddr;
use std::time::SystemTime;

use super::certificate::{Host, TlsRole};
use crate::text::Escape as _;

/// Why a certificate is rejected. The message follows the certificate's description: "our
/// certificate /x/tls.crt expired at ..".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateFault {
    #[error("expired at {}; hint: renew the certificate", shown(*at))]
    Expired { at: SystemTime },
    #[error(
        "is not valid before {}, but the local time is {}; hint: check the clocks",
        shown(*from), shown(*now)
    )]
    NotYetValid { from: SystemTime, now: SystemTime },
    /// `trusted` is the CA file's option and path.
    #[error(
        "is signed by {}, which is not among the CAs in {trusted}; hint: add that CA to the \
         file, or use a certificate signed by one of those CAs",
        issuer.in_quotes()
    )]
    UnknownCa { issuer: String, trusted: String },
    #[error(
        "is for {}, not for {wanted}; hint: issue a certificate that also lists {wanted}",
        list(named)
    )]
    WrongHost { wanted: String, named: Vec<Host> },
    /// A member accepts a peer only from an address that the peer's certificate lists.
    #[error(
        "is for {}, but this host connects from {seen}; hint: issue a certificate that also \
         lists {seen}",
        list(named)
    )]
    WrongAddress { seen: IpAddr, named: Vec<Host> },
    #[error(
        "is not valid for a {role}; hint: issue a certificate with {role}Auth in its extended \
         key usage"
    )]
    WrongUsage { role: TlsRole },
    #[error("is revoked: its serial number {} is in {list}", hex(serial))]
    Revoked { serial: Vec<u8>, list: String },
    #[error("is for {found}, but {option} allows only {}", allowed.join(", "))]
    NotAllowed {
        option: &'static str,
        allowed: Vec<String>,
        found: String,
    },
    #[error("depends on the CA {}, which {fault}", name.in_quotes())]
    Ca {
        name: String,
        fault: Box<CertificateFault>,
    },
    #[error("cannot be used: {0}")]
    Unusable(String),
}

impl CertificateFault {
    pub(super) fn unusable(why: impl fmt::Display) -> Self {
        Self::Unusable(why.to_string())
    }
}

pub(super) fn list(hosts: &[Host]) -> String {
    if hosts.is_empty() {
        return "no host".to_owned();
    }
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    hosts.join(", ")
}

/// Formats a serial number as `openssl x509 -serial` does.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

pub(super) fn shown(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}
