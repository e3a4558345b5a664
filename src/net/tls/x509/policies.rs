//! Validates the certificate policies of a chain. They matter only if a CA requires an explicit
//! policy. Pure.
//!
//! etcd requests no particular policy, so only the deepest level of the policy tree is kept.
//!
//! # Source
//! Go 1.26 `crypto/x509/verify.go` policiesValid; RFC 5280, 6.1.

use std::collections::BTreeSet;

use x509_parser::asn1_rs::Oid;
use x509_parser::extensions::PolicyMapping;

use super::parsed::Parsed;
use crate::tls::certificate_error::CertificateFault;

/// 2.5.29.32.0 in DER.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

type Policies<'a> = BTreeSet<&'a [u8]>;

/// `chain` starts with the leaf and excludes the root, whose policies are ignored.
pub(super) fn check(chain: &[&Parsed<'_>]) -> Result<(), CertificateFault> {
    let Some((leaf, cas)) = chain.split_first() else {
        return Ok(());
    };
    let mut expected = Policies::from([ANY_POLICY]);
    // Certificates left until a policy is required, mapping is inhibited, anyPolicy is inhibited.
    let [mut explicit, mut mapping, mut any] = [u32::MAX; 3];
    for ca in cas.iter().rev() {
        let extensions = &ca.extensions;
        let is_self_issued = ca.names_as_issuer(ca);
        let valid = narrow(&expected, &extensions.policies, any > 0 || is_self_issued);
        expected = map(&valid, &extensions.policy_mappings, mapping > 0)?;
        let count_down = |left: u32, limit: Option<u32>| {
            let left = left.saturating_sub(u32::from(!is_self_issued));
            left.min(limit.unwrap_or(left))
        };
        explicit = count_down(explicit, extensions.require_explicit_policy);
        mapping = count_down(mapping, extensions.inhibit_policy_mapping);
        any = count_down(any, extensions.inhibit_any_policy);
    }
    let is_required = explicit <= 1 || leaf.extensions.require_explicit_policy == Some(0);
    if is_required && narrow(&expected, &leaf.extensions.policies, any > 0).is_empty() {
        return Err(CertificateFault::unusable("it lacks a policy that its CA requires"));
    }
    Ok(())
}

/// The expected policies that remain valid after a certificate with the `listed` policies.
fn narrow<'a>(expected: &Policies<'a>, listed: &'a [Oid<'_>], allows_any: bool) -> Policies<'a> {
    let mut valid = Policies::new();
    for policy in listed.iter().map(Oid::as_bytes) {
        if policy == ANY_POLICY {
            if allows_any {
                valid.extend(expected);
            }
        } else if expected.contains(policy) || expected.contains(ANY_POLICY) {
            valid.insert(policy);
        }
    }
    valid
}

/// Applies a CA's policy mappings, and returns the policies expected of the next certificate.
fn map<'a>(
    valid: &Policies<'a>,
    mappings: &'a [PolicyMapping<'_>],
    allows_mapping: bool,
) -> Result<Policies<'a>, CertificateFault> {
    let mut kept = valid.clone();
    let mut mapped = Policies::new();
    for mapping in mappings {
        let from = mapping.issuer_domain_policy.as_bytes();
        let to = mapping.subject_domain_policy.as_bytes();
        if from == ANY_POLICY || to == ANY_POLICY {
            return Err(CertificateFault::unusable("its CA has a mapping of anyPolicy"));
        }
        kept.remove(from);
        if allows_mapping && valid.contains(from) {
            mapped.insert(to);
        }
    }
    Ok(&kept | &mapped)
}
