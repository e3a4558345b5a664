//! Builds the rustls client or server configuration for one handshake. Session resumption is
//! disabled, because it would keep replaced certificates in use. Pure.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

use super::pem_files::Material;
use super::provider;
use super::settings::MinVersion;
use super::trust::Trust;
use super::verifier::Verifier;

pub(super) fn client(
    oldest: MinVersion,
    verifier: &Arc<Verifier>,
    protocol: Option<&[u8]>,
) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions(oldest))?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone())
        .with_client_cert_resolver(verifier.clone());
    config.resumption = Resumption::disabled();
    config.alpn_protocols = protocol.map(<[u8]>::to_vec).into_iter().collect();
    Ok(config)
}

/// A client without a certificate, for a library that makes its own connections.
pub fn client_trusting(roots: Vec<CertificateDer<'static>>) -> Result<ClientConfig, rustls::Error> {
    let trust = Trust { roots, trusted: "the CA file".to_owned(), ..Trust::default() };
    let material = Material { trust: Some(trust), ..Material::default() };
    client(MinVersion::Tls12, &Verifier::new(&Arc::new(material)), None)
}

pub(super) fn server(
    oldest: MinVersion,
    verifier: &Arc<Verifier>,
) -> Result<ServerConfig, rustls::Error> {
    let own = verifier.material.own.as_ref();
    let own = own.ok_or(rustls::Error::NoCertificatesPresented)?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions(oldest))?
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key))));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn versions(oldest: MinVersion) -> &'static [&'static SupportedProtocolVersion] {
    static TLS13: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];
    match oldest {
        MinVersion::Tls12 => rustls::ALL_VERSIONS,
        MinVersion::Tls13 => &TLS13,
    }
}
