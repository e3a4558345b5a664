//! The faults of a certificate, and their messages. Pure.

use std::fmt;
use std::net::IpAddr;
use std::time::SystemTime;

use super::certificate::{Host, Role};

/// Why a certificate is refused. Shown after the name of the certificate: "our certificate
/// /x/tls.crt expired at ..".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Expired {
        at: SystemTime,
    },
    NotYetValid {
        from: SystemTime,
        now: SystemTime,
    },
    UnknownCa {
        issuer: String,
        /// The file with the CAs that are trusted, and the option that names it.
        trusted: String,
    },
    WrongHost {
        wanted: String,
        named: Vec<Host>,
    },
    /// A member accepts a client only from an address that the client's certificate names.
    WrongAddress {
        seen: IpAddr,
        named: Vec<Host>,
    },
    WrongUsage {
        role: Role,
    },
    Revoked {
        serial: Vec<u8>,
        list: String,
    },
    /// The certificate is sound, but an option lets only others in.
    NotAllowed {
        option: &'static str,
        allowed: Vec<String>,
        found: String,
    },
    /// A CA in its chain has a fault.
    Ca {
        name: String,
        fault: Box<Fault>,
    },
    /// A rarer fault, as a clause.
    Unusable(String),
}

impl Fault {
    pub(super) fn unusable(why: impl fmt::Display) -> Self {
        Self::Unusable(why.to_string())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired { at } => write!(f, "expired at {}: renew it", shown(*at)),
            Self::NotYetValid { from, now } => write!(
                f,
                "is not valid before {}, and here it is {}: compare the clocks",
                shown(*from),
                shown(*now)
            ),
            Self::UnknownCa { issuer, trusted } => write!(
                f,
                "is signed by {issuer:?}, which is not among the CAs in {trusted}: add that CA to the \
                 file, or have the certificate signed by one of them"
            ),
            Self::WrongHost { wanted, named } => write!(
                f,
                "is for {}, not for {wanted}: issue one that names {wanted} too",
                list(named)
            ),
            Self::WrongAddress { seen, named } => write!(
                f,
                "is for {}, but we are seen at {seen}: issue one that names {seen} too",
                list(named)
            ),
            Self::WrongUsage { role } => write!(
                f,
                "is not for a {role}: issue one with {role}Auth in its extended key usage"
            ),
            Self::Revoked { serial, list } => {
                write!(
                    f,
                    "is revoked: its serial number {} is in {list}",
                    hex(serial)
                )
            }
            Self::NotAllowed {
                option,
                allowed,
                found,
            } => write!(
                f,
                "is for {found}, and {option} lets in only {}",
                allowed.join(", ")
            ),
            Self::Ca { name, fault } => write!(f, "depends on the CA {name:?}, which {fault}"),
            Self::Unusable(why) => write!(f, "cannot be used: {why}"),
        }
    }
}

pub(super) fn list(hosts: &[Host]) -> String {
    if hosts.is_empty() {
        return "no host".to_owned();
    }
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    hosts.join(", ")
}

/// As `openssl x509 -serial` prints it.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

pub(super) fn shown(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}
