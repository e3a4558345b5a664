//! Performs the client or server TLS handshake on a TCP connection, with the link's current
//! certificates.

use std::sync::Arc;

use etcd_syncer_base::text::message;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::certificate::TlsRole;
use super::diagnose::ConnectionInfo;
use super::error::ConnectionError;
use super::reload::Tls;
use super::rustls_config::{client, server};
use super::verifier::Verifier;

impl Tls {
    /// `protocol` is the ALPN protocol. Even after success, the first read may report that the
    /// server rejected the client certificate.
    pub(super) async fn connect(
        &self,
        tcp: TcpStream,
        host: &str,
        who: &str,
        protocol: Option<&[u8]>,
    ) -> Result<(TlsStream<TcpStream>, ConnectionInfo), ConnectionError> {
        let material = self.current().await;
        let host = self.settings.server_name.as_deref().unwrap_or(host);
        let host = ServerName::try_from(host.to_owned()).map_err(|_| {
            ConnectionError::Rejected(message![
                "{host:?} is not a valid host name for a certificate"
            ])
        })?;
        let verifier = Verifier::new(&material);
        let config = client(self.settings.min_version, &verifier, protocol);
        let ours = Some((Arc::clone(&self.settings), material));
        let mut ends = ConnectionInfo::new(who, ours, Some(host.clone()), &tcp);
        let config = config.map_err(|error| ends.other(std::io::Error::other(error)))?;
        match TlsConnector::from(Arc::new(config)).connect(host, tcp).await {
            Ok(stream) => {
                let (_, session) = stream.get_ref();
                self.note_server(who, session.peer_certificates().unwrap_or_default());
                ends.accepted_issuers = verifier.accepted_issuers.get().cloned();
                Ok((stream.into(), ends))
            }
            Err(error) => Err(ends.explain_handshake_failure(error, verifier.found()).await),
        }
    }

    pub(super) async fn accept(
        &self,
        tcp: TcpStream,
        who: &str,
    ) -> Result<TlsStream<TcpStream>, ConnectionError> {
        let material = self.current().await;
        let verifier = Verifier::new(&material);
        let config = server(self.settings.min_version, &verifier);
        let ours = Some((Arc::clone(&self.settings), material));
        let ends = ConnectionInfo::new(who, ours, None, &tcp);
        let config = config.map_err(|error| ends.other(std::io::Error::other(error)))?;
        match TlsAcceptor::from(Arc::new(config)).accept(tcp).await {
            Ok(stream) => Ok(stream.into()),
            Err(error) => Err(ends.explain(error, verifier.found(), TlsRole::Server)),
        }
    }
}
