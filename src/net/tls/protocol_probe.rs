//! Probes whether a server speaks TLS, plain HTTP or only HTTP/1, to diagnose a URL with the wrong
//! scheme or port.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::rustls_config::client;
use super::settings::MinVersion;
use super::verifier::Verifier;

/// The first byte of a TLS ClientHello or ServerHello.
pub(super) const HANDSHAKE: u8 = 0x16;
/// The first byte of a TLS alert.
pub(super) const ALERT: u8 = 0x15;

pub(super) async fn speaks_tls(server: SocketAddr) -> bool {
    match client_hello(server) {
        Some(greeting) => {
            matches!(first_response_byte(server, &greeting).await, Some(HANDSHAKE | ALERT))
        }
        None => false,
    }
}

pub(super) async fn speaks_http(server: SocketAddr) -> bool {
    first_response_byte(server, b"GET /version HTTP/1.0\r\n\r\n").await == Some(b'H')
}

/// True if the server responds to the HTTP/2 preface in HTTP/1, as etcd's peer ports do.
pub(super) async fn speaks_only_http1(server: SocketAddr) -> bool {
    first_response_byte(server, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await == Some(b'H')
}

/// Sends `question` over a new connection, and returns the first byte of the response.
async fn first_response_byte(server: SocketAddr, question: &[u8]) -> Option<u8> {
    let mut tcp = TcpStream::connect(server).await.ok()?;
    tcp.write_all(question).await.ok()?;
    tcp.read_u8().await.ok()
}

fn client_hello(server: SocketAddr) -> Option<Vec<u8>> {
    let trusting = Verifier::new(&Arc::default());
    let config = client(MinVersion::Tls12, &trusting, None).ok()?;
    let host = ServerName::from(server.ip());
    let mut connection = ClientConnection::new(Arc::new(config), host).ok()?;
    let mut greeting = Vec::new();
    connection.write_tls(&mut greeting).ok()?;
    Some(greeting)
}
