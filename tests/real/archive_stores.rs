//! Archives to stores that differ from a plain S3 server, or that fail for a while.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etcd_syncer_archive::{Location, Store};
use etcd_syncer_harness::program::{self, assert_contains_all};
use etcd_syncer_harness::{
    Archive, Cluster, Quirks, S3, S3_SECRET, S3Front, STREAM, TcpProxy, Terminal, Version,
    flush_archive,
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::io::copy_bidirectional;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn object_lock_renewed_keys_and_brief_failures_need_no_operator() -> Result<()> {
    let s3 = S3::start().await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let quirks = Quirks {
        needs_checksum: true,
        busy_responses: 3,
        busy_at: "partNumber",
        ..Quirks::default()
    };
    let front = S3Front::start(&s3, quirks).await?;
    let archive = Archive::at(s3.url_via(&front.endpoint()))?.encrypted_on_request()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    ensure!(front.quirks().busy_responses == 0 && !syncer.has_logged("archive-unavailable")?);

    let keys = std::fs::read_to_string(s3.credentials_file())?;
    std::fs::write(s3.credentials_file(), keys.replace(S3_SECRET, "expired-secret"))?;
    primary.client().await?.put("key", "value", None).await?;
    let logged = syncer.wait_logged("archive-unavailable").await?;
    assert_contains_all(&logged, &["SignatureDoesNotMatch: The request signature"])?;
    std::fs::write(s3.credentials_file(), keys)?;
    flush_archive(&mut syncer, &primary).await?;
    syncer.kill()?;

    *front.quirks() = Quirks {
        cuts_base_after: Some(Duration::from_secs(11)),
        busy_responses: 3,
        busy_at: "list-type",
        ..Quirks::default()
    };
    let mut terminal = Terminal::new(primary.binaries()?)?;
    terminal.export("ETCD_SYNCER_ARCHIVE", &archive.url);
    terminal.export("ETCD_SYNCER_ARCHIVE_KEY_FILE", &archive.key_file);
    terminal.export("TERM", "xterm");
    let printed =
        terminal.run(&format!("etcd-syncer restore --stream {STREAM} out.db"), "").await?;
    assert_contains_all(&printed, &["503 Service", " left [", "1 key"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn virtual_hosts_and_a_self_signed_certificate_are_accepted() -> Result<()> {
    let s3 = S3::start().await?;
    let quirks = Quirks { needs_virtual_host: true, ..Quirks::default() };
    let front = S3Front::start(&s3, quirks).await?;
    let directory = tempfile::tempdir()?;
    // The relay is also the proxy, so that no name is resolved.
    let proxy = front.endpoint();
    let variables = [("HTTP_PROXY", &*proxy), ("NO_PROXY", "127.0.0.1")];
    let list = async |url: String| {
        program::run(directory.path(), &["archive", "--archive", &url], &variables).await
    };
    // This error means that the empty bucket was listed.
    let listed = "archive-not-found";
    for host in ["localhost", "bucket.localhost"] {
        let url = s3.url_via(&format!("http://{host}:{}", front.port));
        list(url).await?.assert_error(1, listed)?;
    }

    let trusted = TlsRelay::start(&s3).await?;
    let other = TlsRelay::start(&s3).await?;
    std::fs::write(directory.path().join("ca.crt"), &trusted.certificate)?;
    for (relay, outcome) in [(&trusted, listed), (&other, "archive-unavailable")] {
        list(s3.url_via(&relay.endpoint) + "&ca-file=ca.crt").await?.assert_error(1, outcome)?;
    }

    // An open store adopts a renewed CA, and keeps it while the file is invalid.
    let ca_file = directory.path().join("ca.crt");
    let url = format!("{}&ca-file={}", s3.url_via(&other.endpoint), ca_file.display());
    let store = Store::open(&Location::parse(&url).unwrap(), STREAM).unwrap();
    ensure!(store.list().await.is_err());
    for content in [other.certificate.as_str(), ""] {
        std::fs::write(&ca_file, content)?;
        store.list().await?;
    }
    Ok(())
}

/// Serves the store with a certificate that is its own CA, as `openssl req -x509` creates it.
struct TlsRelay {
    endpoint: String,
    certificate: String,
    _proxy: TcpProxy,
}

impl TlsRelay {
    async fn start(s3: &S3) -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()])?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = parameters.self_signed(&key)?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        etcd_syncer_net::tls::install_default_provider();
        let provider = rustls::crypto::CryptoProvider::get_default().context("no provider")?;
        let config = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key.into())?;
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let proxy =
            TcpProxy::with(&s3.endpoint(), move |client, mut server| {
                let accepting = acceptor.accept(client);
                async move {
                    Ok(copy_bidirectional(&mut accepting.await?, &mut server).await.map(drop)?)
                }
            })
            .await?;
        let endpoint = format!("https://{}", proxy.address);
        Ok(Self { endpoint, certificate: certificate.pem(), _proxy: proxy })
    }
}
