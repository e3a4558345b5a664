//! Checks etcd-syncer's own certificate as the remote end will, to report problems in advance or to
//! explain a rejection. The only IO is DNS.

use std::net::IpAddr;
use std::time::SystemTime;

use etcd_syncer_base::text::{Message, message};
use rustls::CertificateError;
use rustls::pki_types::ServerName;

use super::certificate::TlsRole;
use super::certificate_error::list;
use super::pem_files::{LocalIdentity, Material};
use super::reload::Tls;
use super::settings::{Link, TlsSettings};
use super::trust::Presenter;

impl Tls {
    /// Checks the local certificate as a client certificate for the address `seen_at`, and as a
    /// server certificate for the advertised URL. Returns a description of the first problem.
    pub async fn check_own_certificate(&self, seen_at: Option<IpAddr>) -> Option<Message> {
        let material = self.current().await;
        let own = material.own.as_ref()?;
        if let Some(why) = material.why_unfit(&self.settings, SystemTime::now()) {
            return Some(why);
        }
        let fault = own.check_address(seen_at?).await?;
        Some(message![own.name, " ", fault])
    }
}

impl Material {
    /// The first problem of the local certificate in any of the link's roles.
    pub(super) fn why_unfit(&self, settings: &TlsSettings, now: SystemTime) -> Option<Message> {
        let own = self.own.as_ref()?;
        let fault = [TlsRole::Client, TlsRole::Server]
            .into_iter()
            .filter(|role| *role == TlsRole::Server || settings.link != Link::Status)
            .find_map(|role| self.check_own_certificate(settings, role, now))?;
        Some(message![own.name, " ", fault])
    }

    /// Ignores problems with the CA, because the remote end may trust different CAs.
    pub(super) fn check_own_certificate(
        &self,
        settings: &TlsSettings,
        role: TlsRole,
        now: SystemTime,
    ) -> Option<Message> {
        let own = self.own.as_ref()?;
        let trust = self.trust.as_ref()?;
        let host = settings.advertised_host.as_deref().map(ServerName::try_from);
        let presenter = match (role, &host) {
            (TlsRole::Client, _) => Presenter::Client,
            (TlsRole::Server, Some(Ok(host))) => Presenter::Server(host),
            (TlsRole::Server, _) => return None,
        };
        let fault = trust.check(&own.key.cert, presenter, now).err()?;
        (fault.alert != CertificateError::UnknownIssuer).then_some(fault.message)
    }
}

impl LocalIdentity {
    /// If a peer's certificate lists any hosts, members accept the peer only from a matching
    /// address.
    pub(super) async fn check_address(&self, seen: IpAddr) -> Option<Message> {
        let is_named = self.certificate.matches_address(seen).await;
        let named = list(&self.certificate.hosts);
        (!is_named).then_some(message![
            "is for {named}, but this host connects from {seen}",
            hint = "issue a certificate that also lists {seen}"
        ])
    }
}
