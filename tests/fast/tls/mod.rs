//! Tests of TLS handshakes without etcd: host names and keys, certificate reloading and error
//! messages. This file has the shared helpers.

mod error_messages;
mod identity;
mod reload;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use etcd_syncer_harness::{
    Authority, CertificateSpec, Files, PATIENCE, assert_wording_and_numbers,
};
use etcd_syncer_net::tls::{KeyPairPaths, Link, Stream, Target, Tls, TlsSettings};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const HOUR: Duration = Duration::from_secs(3600);

/// A CA, and a directory for the certificates that it issues.
struct Issuer {
    ca: Authority,
    directory: TempDir,
}

impl Issuer {
    fn new() -> Self {
        let ca = Authority::new("the CA").unwrap();
        let directory = tempfile::tempdir().unwrap();
        ca.write(&directory.path().join("ca.crt")).unwrap();
        Self { ca, directory }
    }

    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A path as it appears in messages.
    fn shown(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Issues a certificate, and returns the settings for one end of a peer link that uses it.
    fn settings(&self, name: &str, spec: &CertificateSpec) -> TlsSettings {
        let files = self.ca.issue(spec, self.directory(), name).unwrap();
        TlsSettings {
            pair: Some(key_pair(files)),
            trusted_ca: Some(self.path("ca.crt")),
            advertised_host: Some("127.0.0.1".to_owned()),
            ..TlsSettings::new(Link::Peer)
        }
    }

    fn tls(&self, name: &str, spec: &CertificateSpec) -> Tls {
        Tls::load(self.settings(name, spec)).unwrap()
    }
}

fn key_pair(Files { cert, key }: Files) -> KeyPairPaths {
    KeyPairPaths { cert, key }
}

/// A certificate that is valid for both ends of a loopback connection.
fn valid(name: &str) -> CertificateSpec {
    CertificateSpec::new(name, &["127.0.0.1", "etcd.example"])
}

fn timestamp(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Returns an error as a line for a snapshot. The snapshot hides numbers, times and directories, so
/// `facts` lists those that the error must contain.
#[track_caller]
fn line_with(error: &str, facts: &[&str]) -> String {
    for fact in facts {
        assert!(error.contains(fact), "no {fact:?} in {error:?}");
    }
    format!("{error}\n")
}

/// Exchanges one byte in each direction. Returns the byte or the error that each end received:
/// first the client's, then the server's.
async fn exchange(client: Option<&Tls>, server: Option<&Tls>) -> [String; 2] {
    let scheme = if client.is_some() { "https" } else { "http" };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let target = Target::parse(&format!("{scheme}://{address}")).unwrap();
    let client_end = async {
        let mut stream = match Stream::connect(&target, client, None).await {
            Ok(stream) => stream,
            Err(error) => return error.to_string(),
        };
        let _ = stream.write_all(b"?").await;
        match stream.read_u8().await {
            Ok(reply) => char::from(reply).to_string(),
            Err(error) => error.to_string(),
        }
    };
    // The client may reconnect to probe which protocol the server speaks.
    let (first, received) = tokio::sync::oneshot::channel();
    let server_end = async {
        let mut first = Some(first);
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let received = respond(tcp, server).await;
            if let Some(first) = first.take() {
                first.send(received).unwrap();
            }
        }
    };
    let both = async {
        tokio::select! {
            both = async { (client_end.await, received.await.unwrap()) } => both,
            () = server_end => unreachable!("the server never returns"),
        }
    };
    let (client_end, server_end) = tokio::time::timeout(PATIENCE, both).await.unwrap();
    [client_end, server_end].map(|text| text.replace(&address.to_string(), "the server"))
}

async fn respond(tcp: TcpStream, tls: Option<&Tls>) -> String {
    match Stream::accept(tcp, "the client", tls).await {
        Ok(Some(mut stream)) => {
            let request = stream.read_u8().await.map(char::from);
            let reply = if matches!(request, Ok('G')) { b"H" } else { b"!" };
            let _ = stream.write_all(reply).await;
            let _ = stream.shutdown().await;
            request.map_or_else(|error| error.to_string(), String::from)
        }
        Ok(None) => "nothing received".to_owned(),
        Err(error) => error.to_string(),
    }
}
