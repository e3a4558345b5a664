//! Diagnoses a failed handshake or a connection that the server closed, so that the error states
//! the cause and the remedy. May reconnect to the server to find out.
//!
//! # Source
//! etcd `client/pkg/transport/listener_tls.go` checkCertSAN: a member completes the handshake, and
//! then closes the connection if the client's certificate does not list the client's address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use etcd_syncer_base::text::{Escape as _, Message, message};
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, InvalidMessage};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::certificate::TlsRole;
use super::certificate_error::{CertificateFault, hex};
use super::error::ConnectionError;
use super::pem_files::Material;
use super::protocol_probe::{speaks_http, speaks_only_http1, speaks_tls};
use super::rustls_config::client;
use super::settings::TlsSettings;
use super::verifier::Issuers;
use super::verifier::Verifier;

/// What is known about both ends of a connection, kept for diagnosing a failure.
#[derive(Debug)]
pub(super) struct ConnectionInfo {
    pub(super) who: String,
    /// The local settings and certificates; None without TLS.
    ours: Option<(Arc<TlsSettings>, Arc<Material>)>,
    /// The host name that the server's certificate must be valid for.
    host: Option<ServerName<'static>>,
    local: Option<IpAddr>,
    remote: Option<SocketAddr>,
    /// `None` unless the server has asked for a certificate.
    pub(super) accepted_issuers: Option<Issuers>,
}

/// Time limit for a diagnosis.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);

impl ConnectionInfo {
    pub(super) fn new(
        who: &str,
        ours: Option<(Arc<TlsSettings>, Arc<Material>)>,
        host: Option<ServerName<'static>>,
        tcp: &TcpStream,
    ) -> Self {
        Self {
            who: who.to_owned(),
            ours,
            host,
            local: tcp.local_addr().ok().map(|address| address.ip()),
            remote: tcp.peer_addr().ok(),
            accepted_issuers: None,
        }
    }

    /// Explains a failed handshake. `role` is the local role, and `found` is the problem that the
    /// verifier found in the remote certificate.
    pub(super) fn explain(
        &self,
        error: io::Error,
        found: Option<CertificateFault>,
        role: TlsRole,
    ) -> ConnectionError {
        let who = &self.who;
        if let Some(fault) = found {
            return ConnectionError::Rejected(message!["the certificate of {who} ", fault.message]);
        }
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        match inner {
            Some(rustls::Error::AlertReceived(alert)) if is_about_certificates(*alert) => {
                self.explain_rejection(*alert, role)
            }
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => match role {
                TlsRole::Client => ConnectionError::plain_server(who),
                TlsRole::Server => ConnectionError::Rejected(message![
                    "{who} uses plain HTTP, but this port uses TLS",
                    hint = "use https:// in the URL of this port"
                ]),
            },
            Some(rustls::Error::NoCertificatesPresented) => ConnectionError::Rejected(message![
                "{who} presented no certificate, although members of a cluster with TLS always \
                     do"
            ]),
            _ => self.other(error),
        }
    }

    pub(super) fn other(&self, why: io::Error) -> ConnectionError {
        ConnectionError::other(&self.who, &why)
    }

    /// Explains why the remote end rejected the local certificate. Its alert has little detail, so
    /// the certificate is checked locally.
    fn explain_rejection(&self, alert: AlertDescription, role: TlsRole) -> ConnectionError {
        let who = self.who.clone();
        let Some((settings, material)) = &self.ours else {
            return ConnectionError::HungUp { who };
        };
        let Some(own) = &material.own else {
            let option = settings.link.options().cert;
            return ConnectionError::Rejected(message![
                "{who} requires a client certificate",
                hint = "set {option}"
            ]);
        };
        let name = &own.name;
        if let Some(fault) = material.check_own_certificate(settings, role, SystemTime::now()) {
            return self.own_certificate_rejected(name, &fault);
        }
        let issuer = own.certificate.issuer.in_quotes();
        ConnectionError::Rejected(message![
            "{who} rejected {name} ({alert:?})",
            hint = "it does not trust {issuer}, the CA that signed the certificate: check that \
                    this is the certificate for that cluster"
        ])
    }

    fn own_certificate_rejected(&self, name: &str, fault: &Message) -> ConnectionError {
        ConnectionError::Rejected(message![self.who, " rejected the connection: {name} ", fault])
    }

    /// Explains a failed handshake with a server, and probes for plain HTTP if the cause is
    /// unclear.
    pub(super) async fn explain_handshake_failure(
        &self,
        error: io::Error,
        found: Option<CertificateFault>,
    ) -> ConnectionError {
        let explained = self.explain(error, found, TlsRole::Client);
        if let (ConnectionError::Other { .. }, Some(remote)) = (&explained, self.remote)
            && timeout(DIAGNOSIS_TIMEOUT, speaks_http(remote)).await == Ok(true)
        {
            return ConnectionError::plain_server(&self.who);
        }
        explained
    }

    /// Explains why a server closed the connection before its first response.
    pub(super) async fn explain_close(
        self,
        error: Option<io::Error>,
        is_grpc: bool,
    ) -> ConnectionError {
        if let Some(error) = error {
            let explained = self.explain(error, None, TlsRole::Client);
            if !matches!(explained, ConnectionError::Other { .. }) {
                return explained;
            }
        }
        let found = timeout(DIAGNOSIS_TIMEOUT, self.why_closed(is_grpc)).await;
        found.ok().flatten().unwrap_or(ConnectionError::HungUp { who: self.who.clone() })
    }

    async fn why_closed(&self, is_grpc: bool) -> Option<ConnectionError> {
        let who = self.who.clone();
        let Some((settings, material)) = &self.ours else {
            let remote = self.remote?;
            if speaks_tls(remote).await {
                return Some(ConnectionError::TlsServer { who });
            }
            // A peer port's HTTP/1 response is lost if the client keeps sending, so probe again.
            let is_peer_port = is_grpc && speaks_only_http1(remote).await;
            return is_peer_port.then(|| ConnectionError::peer_port(&who));
        };
        if let Some(error) = self.reconnect_for_alert(settings, material).await {
            return Some(error);
        }
        let own = material.own.as_ref()?;
        let name = &own.name;
        if let Some(fault) = own.check_address(self.local?).await {
            return Some(self.own_certificate_rejected(name, &fault));
        }
        let serial = hex(&own.certificate.serial);
        Some(ConnectionError::HungUpAfterCertificate(message![
            "{who} closed the connection after receiving {name}",
            hint = "check whether its serial number, {serial}, is in that host's revocation list"
        ]))
    }

    /// Reconnects without sending data, to receive the server's TLS alert. The server sends the
    /// alert right after the handshake, and it is lost if the client is already sending.
    async fn reconnect_for_alert(
        &self,
        settings: &TlsSettings,
        material: &Arc<Material>,
    ) -> Option<ConnectionError> {
        let config = client(settings.min_version, &Verifier::new(material), None).ok()?;
        let tcp = TcpStream::connect(self.remote?).await.ok()?;
        let connector = TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(self.host.clone()?, tcp).await.ok()?;
        let error = stream.read_u8().await.err()?;
        let explained = self.explain(error, None, TlsRole::Client);
        (!matches!(explained, ConnectionError::Other { .. })).then_some(explained)
    }
}

/// True for alerts that reject a certificate. Go sends "bad certificate" for nearly every cause;
/// other TLS libraries are more specific.
fn is_about_certificates(alert: AlertDescription) -> bool {
    [
        AlertDescription::NoCertificate,
        AlertDescription::BadCertificate,
        AlertDescription::UnsupportedCertificate,
        AlertDescription::CertificateRevoked,
        AlertDescription::CertificateExpired,
        AlertDescription::CertificateUnknown,
        AlertDescription::UnknownCA,
        AlertDescription::AccessDenied,
        AlertDescription::CertificateRequired,
    ]
    .contains(&alert)
}
