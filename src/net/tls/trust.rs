//! Decides whether a certificate is accepted, by its chain, host name, revocation and the allow
//! lists. Used for the remote certificate in a handshake, and for the self-check of the local one.
//! The caller passes the time, so there is no IO.
//!
//! # Source
//! etcd `client/pkg/transport/listener.go` baseConfig, for the allowed names and hosts;
//! `listener_tls.go` checkCRL: a listed serial number is revoked regardless of its issuer.

use std::collections::BTreeSet;
use std::time::SystemTime;

use etcd_syncer_base::text::{Escape as _, message};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName};

use super::certificate::{Certificate, TlsRole};
use super::certificate_error::{CertificateFault, hex, list};
use super::x509::{self, ChainRules, Parsed};

#[derive(Debug, Default)]
pub(super) struct Trust {
    pub(super) roots: Vec<CertificateDer<'static>>,
    /// The CA file's option and path, for messages.
    pub(super) trusted: String,
    pub(super) revoked: Revoked,
    pub(super) allowed_names: Vec<String>,
    pub(super) allowed_hosts: Vec<String>,
    /// A server certificate without hosts is valid for its common name, as in ZooKeeper's client.
    pub(super) accepts_common_name: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Presenter<'a> {
    Client,
    /// A server, with the host name that the client used for it.
    Server(&'a ServerName<'a>),
}

/// The revoked serial numbers, and the path of the revocation list.
#[derive(Debug, Default)]
pub(super) struct Revoked {
    pub(super) serials: BTreeSet<Vec<u8>>,
    pub(super) list: String,
}

impl Trust {
    /// `chain` is the presented certificate followed by its intermediate CAs.
    pub(super) fn check(
        &self,
        chain: &[CertificateDer<'_>],
        presenter: Presenter<'_>,
        now: SystemTime,
    ) -> Result<(), CertificateFault> {
        let chain: Option<Vec<_>> = chain.iter().map(|der| Parsed::new(der)).collect();
        let chain = chain.ok_or_else(malformed)?;
        let (leaf, intermediates) = chain.split_first().ok_or_else(malformed)?;
        let roots: Vec<_> = self.roots.iter().filter_map(|der| Parsed::new(der)).collect();
        let rules = ChainRules {
            roots: &roots,
            trusted: &self.trusted,
            role: match presenter {
                Presenter::Client => TlsRole::Client,
                Presenter::Server(_) => TlsRole::Server,
            },
            now,
        };
        x509::verify(leaf, intermediates, &rules)?;
        // Name constraints do not apply to a common name, so matching by it could bypass them.
        let by_common_name = self.accepts_common_name
            && !roots.iter().chain(intermediates).any(Parsed::constrains_names);
        if let Presenter::Server(host) = presenter
            && !leaf.summary.matches_host(&host.to_str())
            && !(by_common_name && leaf.summary.matches_common_name_only(&host.to_str()))
        {
            let wanted = host.to_str();
            let message = message![
                format!("is for {}, not for {wanted}", list(&leaf.summary.hosts)),
                hint = "issue a certificate that also lists {wanted}"
            ];
            return Err(CertificateFault { alert: CertificateError::NotValidForName, message });
        }
        self.check_revoked(&chain)?;
        self.check_allowed(&leaf.summary)
    }

    fn check_revoked(&self, chain: &[Parsed<'_>]) -> Result<(), CertificateFault> {
        let mut serials = chain.iter().map(|link| &link.summary.serial);
        let Some(serial) = serials.find(|serial| self.revoked.serials.contains(*serial)) else {
            return Ok(());
        };
        let serial = hex(serial);
        let message = message!["is revoked: its serial number {serial} is in ", self.revoked.list];
        Err(CertificateFault { alert: CertificateError::Revoked, message })
    }

    fn check_allowed(&self, certificate: &Certificate) -> Result<(), CertificateFault> {
        let refusal = |option, allowed: &[String], found| CertificateFault {
            alert: CertificateError::ApplicationVerificationFailure,
            message: message!["is for {found}, but {option} allows only ", allowed.join(", ")],
        };
        let name = certificate.common_name.clone().unwrap_or_default();
        if !self.allowed_names.is_empty() && !self.allowed_names.contains(&name) {
            let option = "--peer-cert-allowed-cn";
            let found = name.in_quotes();
            return Err(refusal(option, &self.allowed_names, found));
        }
        let is_for = |host: &String| certificate.matches_host(host);
        if !self.allowed_hosts.is_empty() && !self.allowed_hosts.iter().any(is_for) {
            let option = "--peer-cert-allowed-hostname";
            let found = list(&certificate.hosts);
            return Err(refusal(option, &self.allowed_hosts, found));
        }
        Ok(())
    }
}

fn malformed() -> CertificateFault {
    CertificateFault::unusable("it is malformed")
}
