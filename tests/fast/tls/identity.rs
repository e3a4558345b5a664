//! Tests of host name matching, proof of possession of the private key, and files with several PEM
//! blocks.

use std::fs;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;

#[tokio::test]
async fn host_names_match_as_in_go() {
    let issuer = Issuer::new();
    let client = issuer.settings("client", &valid("client"));
    let mut errors = String::new();
    for (pattern, host, matches) in [
        ("Etcd.Example", "etcd.example.", true),
        ("*.etcd", "a.etcd", true),
        ("*.etcd.example", "etcd.example", false),
        ("*.etcd.example", "a.b.etcd.example", false),
        ("a*.etcd.example", "ab.etcd.example", false),
        ("*", "etcd", false),
        ("*.0.0.1", "127.0.0.1", false),
        ("etcd.example", "common.name", false),
    ] {
        let server = issuer.tls("server", &CertificateSpec::new("common.name", &[pattern]));
        let server_name = Some(host.to_owned());
        let client = Tls::load(TlsSettings { server_name, ..client.clone() }).unwrap();
        let [received, _] = exchange(Some(&client), Some(&server)).await;
        assert_eq!(received == "!", matches, "{pattern} for {host}: {received}");
        if !matches {
            errors += &line_with(&received, &[host]);
        }
    }
    assert_wording_and_numbers("tls-host-name-mismatch", &errors);
}

#[tokio::test]
async fn pem_blocks_without_a_separating_newline_are_all_read() {
    let issuer = Issuer::new();
    let server = issuer.tls("server", &valid("server"));
    let KeyPairPaths { cert, key } = issuer.settings("client", &valid("client")).pair.unwrap();
    let [cert, key] = [cert, key].map(|path| fs::read_to_string(path).unwrap());
    let other = Authority::new("another CA").unwrap().pem();
    let ca = issuer.ca.pem();
    let cas = issuer.path("cas.pem");
    let both = issuer.path("both.pem");
    for separator in ["", " ", "\u{feff}", "\r\n\u{feff}"] {
        fs::write(&cas, [other.trim(), &ca].join(separator)).unwrap();
        fs::write(&both, [cert.trim(), &key].join(separator)).unwrap();
        let client = Tls::load(TlsSettings {
            pair: Some(KeyPairPaths { cert: both.clone(), key: both.clone() }),
            trusted_ca: Some(cas.clone()),
            ..TlsSettings::new(Link::Peer)
        });
        let received = exchange(Some(&client.unwrap()), Some(&server)).await;
        assert_eq!(received, ["!", "?"], "{separator:?}");
    }
}

#[tokio::test]
async fn a_valid_certificate_without_its_key_is_refused() {
    let issuer = Issuer::new();
    let ours = issuer.tls("ours", &valid("ours"));
    let read = |name| CertificateDer::from_pem_file(issuer.path(name)).unwrap();
    let other = issuer.settings("other", &valid("other")).pair.unwrap();
    let key = PrivateKeyDer::from_pem_file(other.key).unwrap();
    let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
    let copied = CertifiedKey::new(vec![read("ours.crt")], key);
    let copied = Arc::new(SingleCertAndKey::from(copied));
    let mut roots = RootCertStore::empty();
    roots.add(read("ca.crt")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let target = Target::parse(&format!("https://{address}")).unwrap();
    let accept = async || listener.accept().await.unwrap().0;
    let mut errors = String::new();
    etcd_syncer_net::tls::install_default_provider();
    let provider = CryptoProvider::get_default().unwrap();
    for version in rustls::ALL_VERSIONS {
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(copied.clone());
        let server = async { TlsAcceptor::from(Arc::new(server)).accept(accept().await).await };
        let (connected, _) = tokio::join!(Stream::connect(&target, Some(&ours), None), server);

        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_client_cert_resolver(copied.clone());
        let tcp = TcpStream::connect(address).await.unwrap();
        let client = TlsConnector::from(Arc::new(client)).connect(address.ip().into(), tcp);
        let accepting = Stream::accept(accept().await, "the client", Some(&ours));
        let (accepted, _) = tokio::join!(accepting, client);
        for error in [connected.unwrap_err(), accepted.unwrap_err()] {
            errors += &line_with(&error.to_string(), &["signature"]);
        }
    }
    assert_wording_and_numbers("tls-certificate-without-its-key", &errors);
}
