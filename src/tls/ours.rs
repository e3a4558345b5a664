//! Looks at our own certificate as the other ends will, before they do. IO only for names of hosts.
//!
//! # Source
//! etcd `client/pkg/transport/listener_tls.go` checkCertSAN.

use std::net::IpAddr;
use std::time::SystemTime;

use rustls::pki_types::ServerName;
use tokio::net::lookup_host;

use super::certificate::{Host, Role};
use super::fault::Fault;
use super::files::{Material, Own};
use super::link::Settings;
use super::store::Tls;
use super::trust::Presenter;

impl Tls {
    /// What others will find wrong with our certificate: as a client's, if we connect from
    /// `seen_at`, and as a server's under our own URL.
    pub async fn check_ours(&self, seen_at: Option<IpAddr>) -> Option<String> {
        let material = self.current().await;
        let own = material.own.as_ref()?;
        let now = SystemTime::now();
        let fault = [Role::Client, Role::Server]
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
    /// The same but for the address. The other ends may have other CAs than we.
    pub(super) fn check_ours(
        &self,
        settings: &Settings,
        role: Role,
        now: SystemTime,
    ) -> Option<Fault> {
        let (own, trust) = (self.own.as_ref()?, self.trust.as_ref()?);
        let host = settings.our_host.as_deref().map(ServerName::try_from);
        let presenter = match (role, &host) {
            (Role::Client, _) => Presenter::Client,
            (Role::Server, Some(Ok(host))) => Presenter::Server(host),
            (Role::Server, _) => return None,
        };
        let fault = trust.check(&own.key.cert, presenter, now).err()?;
        (!matches!(fault, Fault::UnknownCa { .. } | Fault::Ca { .. })).then_some(fault)
    }
}

impl Own {
    /// Members let a client in only from an address that its certificate names, if it names any.
    pub(super) async fn check_address(&self, seen: IpAddr) -> Option<Fault> {
        let named = &self.certificate.hosts;
        for host in named {
            let is_it = match host {
                Host::Address(address) => *address == seen,
                Host::Name(name) => {
                    let found = lookup_host((name.as_str(), 0)).await;
                    found.is_ok_and(|mut found| found.any(|address| address.ip() == seen))
                }
            };
            if is_it {
                return None;
            }
        }
        (!named.is_empty()).then(|| Fault::WrongAddress {
            seen,
            named: named.clone(),
        })
    }
}
