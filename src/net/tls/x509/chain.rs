//! Builds a chain from a certificate to a trusted CA, and checks the validity period, authority and
//! key usage of each certificate in it. Pure.

use std::time::SystemTime;

use etcd_syncer_base::text::{Escape as _, message};
use rustls::CertificateError;
use x509_parser::x509::X509Version;

use super::parsed::Parsed;
use super::{policies, signature};
use crate::tls::certificate::TlsRole;
use crate::tls::certificate_error::CertificateFault;

/// Bounds the work that the remote end can cause with many cross-signed intermediate CAs.
const SIGNATURE_CHECKS_MAX: usize = 100;

/// The inputs of a verification, other than the presented certificates.
pub(in crate::tls) struct ChainRules<'a> {
    pub(in crate::tls) roots: &'a [Parsed<'a>],
    /// The CA file's option and path, for messages.
    pub(in crate::tls) trusted: &'a str,
    pub(in crate::tls) role: TlsRole,
    pub(in crate::tls) now: SystemTime,
}

/// Looks for a valid chain from `leaf` to a root. The intermediates may be in any order.
pub(in crate::tls) fn verify<'a>(
    leaf: &'a Parsed<'a>,
    intermediates: &'a [Parsed<'a>],
    rules: &'a ChainRules<'a>,
) -> Result<(), CertificateFault> {
    check_alone(leaf, rules.now)?;
    check_usage(leaf, rules.role)?;
    if rules.roots.iter().any(|root| root.der == leaf.der) {
        return Ok(());
    }
    let mut search = Search { rules, intermediates, checks_left: SIGNATURE_CHECKS_MAX };
    search.extend(&[], leaf)
}

/// A depth-first search for a chain. Chains start with the leaf.
struct Search<'a> {
    rules: &'a ChainRules<'a>,
    intermediates: &'a [Parsed<'a>],
    checks_left: usize,
}

impl<'a> Search<'a> {
    /// Tries every issuer of `child`, which comes after `below` in the chain.
    fn extend(
        &mut self,
        below: &[&'a Parsed<'a>],
        child: &'a Parsed<'a>,
    ) -> Result<(), CertificateFault> {
        let chain = [below, &[child]].concat();
        let roots = self.rules.roots.iter().map(|root| (root, true));
        let intermediates = self.intermediates.iter().map(|ca| (ca, false));
        let mut first_fault = None;
        for (issuer, is_root) in roots.chain(intermediates) {
            if !child.names_as_issuer(issuer) || chain.iter().any(|link| link.is_same_as(issuer)) {
                continue;
            }
            let left = self.checks_left.checked_sub(1);
            self.checks_left =
                left.ok_or_else(|| CertificateFault::unusable("its chain has too many CAs"))?;
            let outcome = match signature::verify_certificate(&child.x509, &issuer.x509) {
                // A different CA with the same subject.
                Err(signature::SignatureError::Mismatch) => continue,
                Err(error) => Err(CertificateFault::unusable(error)),
                Ok(()) => self.follow(&chain, issuer, is_root),
            };
            match outcome {
                Ok(()) => return Ok(()),
                Err(fault) => first_fault = first_fault.or(Some(fault)),
            }
        }
        Err(first_fault.unwrap_or_else(|| {
            let issuer = child.summary.issuer.in_quotes();
            let trusted = self.rules.trusted;
            let message = message![
                "is signed by {issuer}, which is not among the CAs in {trusted}",
                hint = "add that CA to the file, or use a certificate signed by one of those CAs"
            ];
            CertificateFault { alert: CertificateError::UnknownIssuer, message }
        }))
    }

    /// Validates `issuer`, which has signed the last certificate of `chain`, and continues the
    /// search from it.
    fn follow(
        &mut self,
        chain: &[&'a Parsed<'a>],
        issuer: &'a Parsed<'a>,
        is_root: bool,
    ) -> Result<(), CertificateFault> {
        check_alone(issuer, self.rules.now)
            .and_then(|()| check_authority(issuer, is_root, chain.len() - 1))
            .and_then(|()| check_usage(issuer, self.rules.role))
            .map_err(|fault| {
                let name = chain[chain.len() - 1].summary.issuer.in_quotes();
                let message = message!["depends on the CA {name}, which ", fault.message];
                CertificateFault { alert: CertificateError::UnknownIssuer, message }
            })?;
        if !is_root {
            return self.extend(chain, issuer);
        }
        // These checks take quadratic time, so they run only once the chain is known to be
        // authentic.
        check_names(&[chain, &[issuer]].concat())?;
        policies::check(chain)
    }
}

/// The checks that need no other certificate.
fn check_alone(certificate: &Parsed<'_>, now: SystemTime) -> Result<(), CertificateFault> {
    if let Some(oid) = &certificate.extensions.unhandled_critical {
        let why = format!("its critical extension {oid} is not supported");
        return Err(CertificateFault::unusable(why));
    }
    let from = certificate.summary.not_before;
    let at = certificate.summary.not_after;
    if now < from {
        return Err(CertificateFault::not_yet_valid(from, now));
    }
    if now > at {
        return Err(CertificateFault::expired(at));
    }
    Ok(())
}

/// Checks that `issuer` may sign certificates, with this many CAs between it and the leaf.
fn check_authority(
    issuer: &Parsed<'_>,
    is_root: bool,
    cas_below: usize,
) -> Result<(), CertificateFault> {
    let extensions = &issuer.extensions;
    let (is_ca, path_max) = match &extensions.basic_constraints {
        Some(basic) => (basic.ca, basic.path_len_constraint),
        // X.509 v1 and v2 have no basic constraints, so such a certificate is a CA if it is a
        // trusted root.
        None => (is_root && issuer.x509.version != X509Version::V3, None),
    };
    if !is_ca {
        return Err(CertificateFault::unusable("its basic constraints lack CA:TRUE"));
    }
    let usage = extensions.key_usage;
    if usage.is_some_and(|usage| usage.flags != 0 && !usage.key_cert_sign()) {
        return Err(CertificateFault::unusable("its key usage lacks keyCertSign"));
    }
    if path_max.is_some_and(|max| cas_below > max as usize) {
        return Err(CertificateFault::unusable(
            "its pathlen constraint allows fewer intermediate CAs than the chain has",
        ));
    }
    Ok(())
}

/// Checks the name constraints of each CA against all certificates before it in the chain.
fn check_names(chain: &[&Parsed<'_>]) -> Result<(), CertificateFault> {
    for (place, ca) in chain.iter().enumerate() {
        let permitted = &ca.extensions.permitted_names;
        let excluded = &ca.extensions.excluded_names;
        let below = chain.iter().take(place);
        let mut names = below.flat_map(|link| &link.extensions.alternative_names);
        if let Some(name) = names.find(|name| name.is_allowed(permitted, excluded) != Some(true)) {
            let why = format!("the name constraints of its CA do not allow {name}");
            return Err(CertificateFault::unusable(why));
        }
    }
    Ok(())
}

/// The extended key usage of a CA limits all certificates below it.
fn check_usage(certificate: &Parsed<'_>, role: TlsRole) -> Result<(), CertificateFault> {
    let usage = certificate.extensions.extended_key_usage.as_ref();
    let is_allowed = usage.is_none_or(|usage| match role {
        TlsRole::Client => usage.any || usage.client_auth,
        TlsRole::Server => usage.any || usage.server_auth,
    });
    is_allowed.then_some(()).ok_or_else(|| CertificateFault {
        alert: CertificateError::InvalidPurpose,
        message: message![
            "is not valid for a {role}",
            hint = "issue a certificate with {role}Auth in its extended key usage"
        ],
    })
}
