//! A summary of an X.509 certificate (names, validity and serial number), and host name matching.
//! Pure.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use etcd_syncer_base::text::Escape as _;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    pub(super) common_name: Option<String>,
    /// The issuer's common name, or its full distinguished name if it has none.
    pub(super) issuer: String,
    /// Without leading zeros.
    pub(super) serial: Vec<u8>,
    pub(super) not_before: SystemTime,
    pub(super) not_after: SystemTime,
    /// The DNS and IP subject alternative names.
    pub(super) hosts: Vec<Host>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Host {
    Name(String),
    Address(IpAddr),
}

/// Which end of a connection presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(super) enum TlsRole {
    Client,
    Server,
}

impl Certificate {
    /// None if the certificate is malformed.
    pub(super) fn read(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        Self::of(&certificate)
    }

    pub(super) fn of(certificate: &X509Certificate<'_>) -> Option<Self> {
        let names = certificate.subject_alternative_name().ok()?;
        let names = names.map_or(&[][..], |names| &names.value.general_names);
        Some(Self {
            common_name: common_name(certificate.subject()),
            issuer: common_name(certificate.issuer())
                .unwrap_or_else(|| certificate.issuer().to_string()),
            serial: without_zeros(certificate.raw_serial()).to_vec(),
            not_before: time(certificate.validity().not_before),
            not_after: time(certificate.validity().not_after),
            hosts: names.iter().filter_map(host).collect(),
        })
    }

    /// True if the certificate is valid for this host name or IP address. As in Go, the common name
    /// is ignored, and `*` matches exactly the first label.
    pub(super) fn matches_host(&self, host: &str) -> bool {
        let wanted_address = host.parse::<IpAddr>().ok();
        let name = host.strip_suffix('.').unwrap_or(host);
        self.hosts.iter().any(|named| match (named, wanted_address) {
            (Host::Address(named), Some(wanted)) => named.to_canonical() == wanted.to_canonical(),
            (Host::Name(named), None) => match named.strip_prefix("*.").zip(name.split_once('.')) {
                Some((parent, (_, wanted))) => parent.eq_ignore_ascii_case(wanted),
                None => named.eq_ignore_ascii_case(name) || named.eq_ignore_ascii_case(host),
            },
            _ => false,
        })
    }

    /// True if the certificate lists no hosts and its common name matches `host`.
    pub(super) fn matches_common_name_only(&self, host: &str) -> bool {
        let Some(name) = self.common_name.clone().filter(|_| self.hosts.is_empty()) else {
            return false;
        };
        let hosts = vec![name.parse().map_or(Host::Name(name), Host::Address)];
        Self { hosts, ..self.clone() }.matches_host(host)
    }

    /// When expiry warnings start: a tenth of the lifetime before expiry, but at most two weeks.
    pub(super) fn warn_from(&self) -> SystemTime {
        let lifetime = self.not_after.duration_since(self.not_before);
        let ahead = (lifetime.unwrap_or_default() / 10).min(WARN_AHEAD_MAX);
        self.not_after - ahead
    }
}

const WARN_AHEAD_MAX: Duration = Duration::from_secs(14 * 24 * 3600);

/// Strips leading zeros, so that different encodings of a serial number compare equal.
pub(super) fn without_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    serial.get(zeros..).unwrap_or_default()
}

/// Of several common names, Go uses the last.
fn common_name(name: &X509Name<'_>) -> Option<String> {
    let last = name.iter_common_name().last()?;
    last.as_str().ok().map(str::to_owned)
}

/// Clamped to the years 1970 to 9999, which can be formatted.
fn time(time: ASN1Time) -> SystemTime {
    const END_OF_9999: u64 = 253_402_300_799;
    let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
    UNIX_EPOCH + Duration::from_secs(seconds.min(END_OF_9999))
}

pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[allow(clippy::wildcard_enum_match_arm, reason = "all others are no hosts")]
fn host(name: &GeneralName<'_>) -> Option<Host> {
    match name {
        GeneralName::DNSName(name) => Some(Host::Name((*name).to_owned())),
        GeneralName::IPAddress(bytes) => address(bytes).map(Host::Address),
        _ => None,
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(&name.escaped()),
            Self::Address(address) => address.fmt(f),
        }
    }
}
