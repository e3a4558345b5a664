//! Checks our own certificate the way the other ends will. The only IO is DNS.

use std::net::IpAddr;
use std::time::SystemTime;

use rustls::pki_types::ServerName;

use super::certificate::TlsRole;
use super::fault::Fault;
use super::files::{Material, Own};
use super::link::TlsSettings;
use super::store::Tls;
use super::trust::Presenter;

impl Tls {
    /// Checks our certificate as that of a client at `seen_at`, and of a server at our own URL.
    pub async fn check_ours(&self, seen_at: Option<IpAddr>) -> Option<String> {
        let material = self.current().await;
        let own = material.own.as_ref()?;
        let now = SystemTime::now();
        let fault = [TlsRole::Client, TlsRole::Server]
            .into_iter()
            .find_map(|role| material.check_ours(&self.settings, role, now));
        let fault = match (fault, seen_at) {
            (None, Some(seen_at)) => own.check_address(seen_at).await,
            (fault, _) => fault,
        };
        fault.map(|fault| format!("{} {fault}", own.name))
    }
}

impl Material {
    /// Ignores faults of the CA: the other ends may trust other CAs than we do.
    pub(super) fn check_ours(
        &self,
        settings: &TlsSettings,
        role: TlsRole,
        now: SystemTime,
    ) -> Option<Fault> {
        let (own, trust) = (self.own.as_ref()?, self.trust.as_ref()?);
        let host = settings.our_host.as_deref().map(ServerName::try_from);
        let presenter = match (role, &host) {
            (TlsRole::Client, _) => Presenter::Client,
            (TlsRole::Server, Some(Ok(host))) => Presenter::Server(host),
            (TlsRole::Server, _) => return None,
        };
        let fault = trust.check(&own.key.cert, presenter, now).err()?;
        (!matches!(fault, Fault::UnknownCa { .. } | Fault::Ca { .. })).then_some(fault)
    }
}

impl Own {
    /// Members let a client in only from an address that its certificate names, if it names any.
    pub(super) async fn check_address(&self, seen: IpAddr) -> Option<Fault> {
        let is_named = self.certificate.names_address(seen).await;
        (!is_named).then(|| Fault::WrongAddress {
            seen,
            named: self.certificate.hosts.clone(),
        })
    }
}
