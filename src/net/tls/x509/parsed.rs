//! Parses a certificate and the extensions that chain verification depends on. Pure.
//!
//! `x509-parser` is lenient. Here, a certificate is malformed unless every extension that restricts
//! it can be parsed completely.
//!
//! # Source
//! Go 1.26 `crypto/x509/parser.go` parseCertificate, processExtensions.

use x509_parser::asn1_rs::{Any, Oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{
    BasicConstraints, ExtendedKeyUsage, GeneralName, GeneralSubtree, KeyUsage, ParsedExtension,
    PolicyMapping, X509Extension,
};
use x509_parser::oid_registry as oids;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::X509Version;

use super::name_constraints::Name;
use super::signature;
use crate::tls::certificate::Certificate;

/// A well-formed certificate.
pub(in crate::tls) struct Parsed<'a> {
    pub(in crate::tls) summary: Certificate,
    pub(super) der: &'a [u8],
    pub(super) x509: X509Certificate<'a>,
    pub(super) extensions: Extensions<'a>,
}

#[derive(Default)]
pub(super) struct Extensions<'a> {
    pub(super) basic_constraints: Option<BasicConstraints>,
    pub(super) key_usage: Option<KeyUsage>,
    pub(super) extended_key_usage: Option<ExtendedKeyUsage<'a>>,
    pub(super) alternative_names: Vec<Name<'a>>,
    pub(super) permitted_names: Vec<Name<'a>>,
    pub(super) excluded_names: Vec<Name<'a>>,
    pub(super) policies: Vec<Oid<'a>>,
    pub(super) policy_mappings: Vec<PolicyMapping<'a>>,
    pub(super) require_explicit_policy: Option<u32>,
    pub(super) inhibit_policy_mapping: Option<u32>,
    pub(super) inhibit_any_policy: Option<u32>,
    pub(super) unhandled_critical: Option<Oid<'a>>,
}

/// The extensions that must be well-formed even if they are not critical.
const RESTRICTING: [Oid<'static>; 9] = [
    oids::OID_X509_EXT_BASIC_CONSTRAINTS,
    oids::OID_X509_EXT_KEY_USAGE,
    oids::OID_X509_EXT_EXTENDED_KEY_USAGE,
    oids::OID_X509_EXT_SUBJECT_ALT_NAME,
    oids::OID_X509_EXT_NAME_CONSTRAINTS,
    oids::OID_X509_EXT_CERTIFICATE_POLICIES,
    oids::OID_X509_EXT_POLICY_MAPPINGS,
    oids::OID_X509_EXT_POLICY_CONSTRAINTS,
    oids::OID_X509_EXT_INHIBIT_ANY_POLICY,
];

impl<'a> Parsed<'a> {
    /// None if the certificate is malformed.
    pub(in crate::tls) fn new(der: &'a [u8]) -> Option<Self> {
        let (rest, x509) = X509Certificate::from_der(der).ok()?;
        let has_valid_version = match x509.version {
            X509Version::V1 | X509Version::V2 => x509.extensions().is_empty(),
            version => version == X509Version::V3,
        };
        let has_duplicates = x509.extensions_map().is_err();
        let has_one_algorithm = x509.signature_algorithm == x509.signature;
        if !rest.is_empty() || !has_valid_version || has_duplicates || !has_one_algorithm {
            return None;
        }
        let mut extensions = Extensions::default();
        for extension in x509.extensions() {
            if !extensions.read(extension)? && extension.critical {
                extensions.unhandled_critical = Some(extension.oid.clone());
            }
        }
        Some(Self { summary: Certificate::of(&x509)?, der, x509, extensions })
    }

    pub(in crate::tls) fn constrains_names(&self) -> bool {
        !(self.extensions.permitted_names.is_empty() && self.extensions.excluded_names.is_empty())
    }

    pub(in crate::tls) fn is_signed_by(&self, issuer: &Self) -> bool {
        self.names_as_issuer(issuer)
            && signature::verify_certificate(&self.x509, &issuer.x509).is_ok()
    }

    pub(super) fn names_as_issuer(&self, issuer: &Self) -> bool {
        self.x509.issuer.as_raw() == issuer.x509.subject.as_raw()
    }

    /// True if both certificates have the same subject, key and alternative names, as cross-signed
    /// CAs do.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.x509.subject.as_raw() == other.x509.subject.as_raw()
            && self.x509.subject_pki.raw == other.x509.subject_pki.raw
            && self.extensions.alternative_names == other.extensions.alternative_names
    }
}

impl<'a> Extensions<'a> {
    /// Returns whether the extension is fully handled; None if it is malformed.
    #[allow(clippy::wildcard_enum_match_arm, reason = "all others are unhandled")]
    fn read(&mut self, extension: &X509Extension<'a>) -> Option<bool> {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(basic) => {
                self.basic_constraints = Some(basic.clone())
            }
            ParsedExtension::KeyUsage(usage) => self.key_usage = Some(*usage),
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let is_empty = sequence_length(extension.value)? == 0;
                self.extended_key_usage = (!is_empty).then(|| usage.clone());
            }
            ParsedExtension::SubjectAlternativeName(alternative) => {
                self.alternative_names = names(&alternative.general_names, Name::is_valid_name)?;
                return Some(!self.alternative_names.is_empty());
            }
            ParsedExtension::NameConstraints(constraints) => {
                let lists = [&constraints.permitted_subtrees, &constraints.excluded_subtrees];
                // `x509-parser` silently omits a list that it cannot parse.
                if lists.into_iter().flatten().count() != sequence_length(extension.value)? {
                    return None;
                }
                let [permitted, excluded] = lists.map(|list| list.as_deref().unwrap_or_default());
                self.permitted_names = bases(permitted)?;
                self.excluded_names = bases(excluded)?;
                let handled = self.permitted_names.len() + self.excluded_names.len();
                return Some(handled == permitted.len() + excluded.len());
            }
            ParsedExtension::CertificatePolicies(policies) => {
                self.policies = policies.iter().map(|policy| policy.policy_id.clone()).collect();
            }
            ParsedExtension::PolicyMappings(all) => self.policy_mappings = all.mappings.clone(),
            ParsedExtension::PolicyConstraints(constraints) => {
                self.require_explicit_policy = constraints.require_explicit_policy;
                self.inhibit_policy_mapping = constraints.inhibit_policy_mapping;
            }
            ParsedExtension::InhibitAnyPolicy(any) => {
                self.inhibit_any_policy = Some(any.skip_certs)
            }
            ParsedExtension::CRLDistributionPoints(_) => {}
            _ if RESTRICTING.contains(&extension.oid) => return None,
            _ => return Some(false),
        }
        Some(true)
    }
}

fn bases<'a>(subtrees: &[GeneralSubtree<'a>]) -> Option<Vec<Name<'a>>> {
    let bases = subtrees.iter().map(|subtree| &subtree.base);
    names(bases, Name::is_valid_constraint)
}

/// Returns the names of the four kinds that Go handles; None if any name is malformed.
#[allow(clippy::wildcard_enum_match_arm, reason = "all others are unhandled")]
fn names<'a: 'b, 'b>(
    all: impl IntoIterator<Item = &'b GeneralName<'a>>,
    is_valid: fn(Name<'a>) -> bool,
) -> Option<Vec<Name<'a>>> {
    let mut names = Vec::new();
    for name in all {
        names.push(match name {
            GeneralName::DNSName(name) => Name::Dns(name),
            GeneralName::IPAddress(bytes) => Name::Ip(bytes),
            GeneralName::RFC822Name(address) => Name::Email(address),
            GeneralName::URI(uri) => Name::Uri(uri),
            GeneralName::Invalid(..) => return None,
            _ => continue,
        });
    }
    names.iter().copied().all(is_valid).then_some(names)
}

/// The number of elements of a DER sequence.
fn sequence_length(der: &[u8]) -> Option<usize> {
    let mut rest = Any::from_der(der).ok()?.1.data;
    let mut length = 0;
    while !rest.is_empty() {
        rest = Any::from_der(rest).ok()?.0;
        length += 1;
    }
    Some(length)
}
