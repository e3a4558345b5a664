//! The reasons for rejecting a certificate, and their messages. Pure.

use std::net::IpAddr;
use std::time::SystemTime;

use etcd_syncer_base::text::{Escape as _, Message, ToMessage, message};

use super::certificate::{Host, TlsRole};

/// Why a certificate is rejected. The message follows the certificate's description: "our
/// certificate /x/tls.crt expired at ..".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub(super) enum CertificateFault {
    Expired {
        at: SystemTime,
    },
    NotYetValid {
        from: SystemTime,
        now: SystemTime,
    },
    /// `trusted` is the CA file's option and path.
    UnknownCa {
        issuer: String,
        trusted: String,
    },
    WrongHost {
        wanted: String,
        named: Vec<Host>,
    },
    /// A member accepts a peer only from an address that the peer's certificate lists.
    WrongAddress {
        seen: IpAddr,
        named: Vec<Host>,
    },
    WrongUsage {
        role: TlsRole,
    },
    Revoked {
        serial: Vec<u8>,
        list: String,
    },
    NotAllowed {
        option: &'static str,
        allowed: Vec<String>,
        found: String,
    },
    Ca {
        name: String,
        fault: Box<CertificateFault>,
    },
    Unusable(Message),
}

impl ToMessage for CertificateFault {
    fn to_message(&self) -> Message {
        match self {
            Self::Expired { at } => {
                message![format!("expired at {}", shown(*at)), hint = "renew the certificate"]
            }
            Self::NotYetValid { from, now } => message![
                format!(
                    "is not valid before {}, but the local time is {}",
                    shown(*from),
                    shown(*now)
                ),
                hint = "check the clocks"
            ],
            Self::UnknownCa { issuer, trusted } => message![
                format!(
                    "is signed by {}, which is not among the CAs in {trusted}",
                    issuer.in_quotes()
                ),
                hint = "add that CA to the file, or use a certificate signed by one of those CAs"
            ],
            Self::WrongHost { wanted, named } => message![
                format!("is for {}, not for {wanted}", list(named)),
                hint = "issue a certificate that also lists {wanted}"
            ],
            Self::WrongAddress { seen, named } => message![
                format!("is for {}, but this host connects from {seen}", list(named)),
                hint = "issue a certificate that also lists {seen}"
            ],
            Self::WrongUsage { role } => message![
                "is not valid for a {role}",
                hint = "issue a certificate with {role}Auth in its extended key usage"
            ],
            Self::Revoked { serial, list } => {
                message![format!("is revoked: its serial number {} is in {list}", hex(serial))]
            }
            Self::NotAllowed { option, allowed, found } => {
                message![format!("is for {found}, but {option} allows only {}", allowed.join(", "))]
            }
            Self::Ca { name, fault } => {
                message![format!("depends on the CA {}, which ", name.in_quotes()), fault]
            }
            Self::Unusable(why) => message!["cannot be used: ", why],
        }
    }
}

impl CertificateFault {
    pub(super) fn unusable(why: impl ToMessage) -> Self {
        Self::Unusable(why.to_message())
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
