//! Checks X.509 name constraints, which limit the names for which a CA may issue certificates.
//! Pure.
//!
//! # Source
//! Go 1.26 `crypto/x509/constraints.go`.

use std::fmt;
use std::mem::discriminant;
use std::net::IpAddr;

use etcd_syncer_base::text::Escape as _;
use hyper::Uri;

use crate::tls::certificate::address;

const IPV4_MAPPED: [u8; 12] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];

/// A subject alternative name, or a constraint on such names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name<'a> {
    Dns(&'a str),
    /// In a constraint, the address is followed by a mask.
    Ip(&'a [u8]),
    Email(&'a str),
    Uri(&'a str),
}

impl Name<'_> {
    pub(super) fn is_valid_name(self) -> bool {
        match self {
            Self::Ip(bytes) => address(bytes).is_some(),
            Self::Dns(text) | Self::Email(text) | Self::Uri(text) => text.is_ascii(),
        }
    }

    pub(super) fn is_valid_constraint(self) -> bool {
        match self {
            Self::Ip(bytes) => matches!(bytes.len(), 8 | 32),
            Self::Email(text) if text.contains('@') => mailbox(text).is_some(),
            Self::Dns(text) | Self::Email(text) | Self::Uri(text) => {
                text.is_empty() || is_domain(text.strip_prefix('.').unwrap_or(text))
            }
        }
    }

    /// None if the name has a form that cannot be compared with the constraints.
    pub(super) fn is_allowed(self, permitted: &[Name<'_>], excluded: &[Name<'_>]) -> Option<bool> {
        let is_same_kind = |other: &&Name<'_>| discriminant(*other) == discriminant(&self);
        for excluded in excluded.iter().filter(is_same_kind) {
            if self.is_within(*excluded)? || self.may_expand_to(*excluded) {
                return Some(false);
            }
        }
        let mut permitted = permitted.iter().filter(is_same_kind).peekable();
        let is_free = permitted.peek().is_none();
        Some(is_free || permitted.any(|permitted| self.is_within(*permitted) == Some(true)))
    }

    fn is_within(self, constraint: Name<'_>) -> Option<bool> {
        match (self, constraint) {
            (Self::Dns(name), Name::Dns(domain)) => is_in_domain(name, domain),
            (Self::Ip(address), Name::Ip(range)) => {
                // An IPv4-mapped address matches an IPv4 host, so it counts as that host.
                let address = address.strip_prefix(&IPV4_MAPPED).unwrap_or(address);
                let (network, mask) = range.split_at(range.len() / 2);
                let mut bytes = address.iter().zip(network).zip(mask);
                let agree = bytes.all(|((address, network), mask)| (address ^ network) & mask == 0);
                Some(address.len() == network.len() && agree)
            }
            (Self::Email(address), Name::Email(constraint)) => {
                let (user, host) = mailbox(address)?;
                match mailbox(constraint) {
                    Some((only, at)) => Some(user == only && host.eq_ignore_ascii_case(at)),
                    None => is_in_domain(host, constraint),
                }
            }
            (Self::Uri(uri), Name::Uri(domain)) => {
                let uri: Uri = uri.parse().ok()?;
                let is_name =
                    |host: &&str| !host.starts_with('[') && host.parse::<IpAddr>().is_err();
                is_in_domain(uri.scheme().and(uri.host()).filter(is_name)?, domain)
            }
            _ => Some(false),
        }
    }

    /// True if this wildcard name can match the constraint, as `*.example.com` matches
    /// `a.example.com`.
    fn may_expand_to(self, constraint: Name<'_>) -> bool {
        let (Self::Dns(name), Name::Dns(domain)) = (self, constraint) else {
            return false;
        };
        let parents = name.strip_prefix("*.").zip(domain.split_once('.'));
        parents.is_some_and(|(ours, (_, theirs))| ours.eq_ignore_ascii_case(theirs))
    }
}

/// Splits an email address into its local part and host. None for a quoted or escaped local part,
/// which has several spellings and is not compared.
fn mailbox(address: &str) -> Option<(&str, &str)> {
    let (user, host) = address.split_once('@')?;
    let is_plain = !user.is_empty() && !user.contains(['"', '\\']) && !host.contains('@');
    (is_plain && is_domain(host)).then_some((user, host))
}

fn is_domain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_graphic()) && !name.split('.').any(str::is_empty)
}

/// A domain with a leading dot matches only its subdomains, and an empty domain matches every name.
/// None if `name` is not a valid domain name.
fn is_in_domain(name: &str, domain: &str) -> Option<bool> {
    let name = name.to_ascii_lowercase();
    let domain = domain.to_ascii_lowercase();
    let is_inside = name.strip_suffix(&domain).is_some_and(|head| {
        head.is_empty() || head.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    });
    is_domain(&name).then_some(is_inside)
}

impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(text) | Self::Email(text) | Self::Uri(text) => text.escaped().fmt(f),
            Self::Ip(bytes) => match address(bytes) {
                Some(address) => address.fmt(f),
                None => f.write_str("a range of addresses"),
            },
        }
    }
}
