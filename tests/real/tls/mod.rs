//! Tests of TLS handshakes: host names and keys, certificate reloading, error messages, and
//! agreement with real etcd. This file has the shared helpers.

mod error_messages;
mod identity;
mod reload;
mod table;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use etcd_syncer::tls::{KeyPairPaths, Link, Stream, Target, Tls, TlsSettings};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Authority, CertificateSpec, Files};

const HOUR: Duration = Duration::from_secs(3600);
const SOON: Duration = Duration::from_secs(10);

/// A CA, and a directory for the certificates that it issues.
struct World {
    ca: Authority,
    folder: TempDir,
}

impl World {
    fn new() -> Self {
        let ca = Authority::new("the CA").unwrap();
        let folder = tempfile::tempdir().unwrap();
        ca.write(&folder.path().join("ca.crt")).unwrap();
        Self { ca, folder }
    }

    fn folder(&self) -> &Path {
        self.folder.path()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Issues a certificate, and returns the settings for one end of a peer link that uses it.
    fn settings(&self, name: &str, wanted: &CertificateSpec) -> TlsSettings {
        let files = self.ca.issue(wanted, self.folder(), name).unwrap();
        TlsSettings {
            pair: Some(pair(files)),
            trusted_ca: Some(self.path("ca.crt")),
            advertised_host: Some("127.0.0.1".to_owned()),
            ..TlsSettings::new(Link::Peer)
        }
    }

    fn tls(&self, name: &str, wanted: &CertificateSpec) -> Tls {
        Tls::load(self.settings(name, wanted)).unwrap()
    }
}

fn pair(Files { cert, key }: Files) -> KeyPairPaths {
    KeyPairPaths { cert, key }
}

/// A certificate that is valid for both ends of a loopback connection.
fn good(name: &str) -> CertificateSpec {
    CertificateSpec::new(name, &["127.0.0.1", "etcd.example"])
}

fn stamp(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Exchanges one byte in each direction. Returns the byte or the error that each end received:
/// first the client's, then the server's.
async fn talk(client: Option<&Tls>, server: Option<&Tls>) -> [String; 2] {
    let scheme = if client.is_some() { "https" } else { "http" };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let target = Target::parse(&format!("{scheme}://{address}")).unwrap();
    let asked = async {
        let mut stream = match Stream::connect(&target, client, None).await {
            Ok(stream) => stream,
            Err(error) => return error.to_string(),
        };
        let _ = stream.write_all(b"?").await;
        match stream.read_u8().await {
            Ok(answer) => char::from(answer).to_string(),
            Err(error) => error.to_string(),
        }
    };
    // The client may reconnect to probe which protocol the server speaks.
    let (first, printed) = tokio::sync::oneshot::channel();
    let answered = async {
        let mut first = Some(first);
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let printed = answer(tcp, server).await;
            if let Some(first) = first.take() {
                first.send(printed).unwrap();
            }
        }
    };
    let both = async {
        tokio::select! {
            both = async { (asked.await, printed.await.unwrap()) } => both,
            () = answered => unreachable!("it goes on for ever"),
        }
    };
    let (asked, answered) = tokio::time::timeout(SOON, both).await.unwrap();
    [asked, answered].map(|text| text.replace(&address.to_string(), "the server"))
}

async fn answer(tcp: TcpStream, tls: Option<&Tls>) -> String {
    match Stream::accept(tcp, "the client", tls).await {
        Ok(Some(mut stream)) => {
            let question = stream.read_u8().await.map(char::from);
            let answer = if matches!(question, Ok('G')) {
                b"H"
            } else {
                b"!"
            };
            let _ = stream.write_all(answer).await;
            let _ = stream.shutdown().await;
            question.map_or_else(|error| error.to_string(), String::from)
        }
        Ok(None) => "nothing came".to_owned(),
        Err(error) => error.to_string(),
    }
}
