//! Implements rustls's certificate verifier traits with [`Trust`], for one handshake. Stores the
//! detailed reason for a rejection, because rustls reports only its kind. Reads the clock, but does
//! no IO.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, ProtocolVersion, SignatureScheme};

use super::certificate_error::CertificateFault;
use super::pem_files::Material;
use super::trust::{Presenter, Trust};
use super::x509::signature::{schemes, verify_handshake};

/// The encoded names of the CAs whose client certificates a server accepts.
pub type Issuers = BTreeSet<Vec<u8>>;

/// Verifies the remote end of one connection.
#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) material: Arc<Material>,
    found: Mutex<Option<CertificateFault>>,
    /// Set once a server asks for a certificate.
    pub(super) accepted_issuers: OnceLock<Issuers>,
}

impl Verifier {
    /// Accepts every certificate if `material` has no CAs.
    pub(super) fn new(material: &Arc<Material>) -> Arc<Self> {
        let material = Arc::clone(material);
        let found = Mutex::default();
        Arc::new(Self { material, found, accepted_issuers: OnceLock::new() })
    }

    pub(super) fn found(&self) -> Option<CertificateFault> {
        self.found.lock().take()
    }

    fn trust(&self) -> Option<&Trust> {
        self.material.trust.as_ref()
    }

    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        signers: &[CertificateDer<'_>],
        presenter: Presenter<'_>,
    ) -> Result<(), rustls::Error> {
        let Some(trust) = self.trust() else {
            return Ok(());
        };
        let chain: Vec<_> = std::iter::once(leaf).chain(signers).cloned().collect();
        trust.check(&chain, presenter, SystemTime::now()).map_err(|fault| self.refuse(fault))
    }

    /// Verifies the handshake signature, which proves that the remote end has its certificate's
    /// private key. Skipped without trusted CAs, since any certificate is accepted then.
    fn verify_signature(
        &self,
        version: ProtocolVersion,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Signed {
        if self.trust().is_some() {
            verify_handshake(leaf, version, signed.scheme, message, signed.signature())
                .map_err(|error| self.refuse(CertificateFault::unusable(error)))?;
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn refuse(&self, fault: CertificateFault) -> rustls::Error {
        let error = fault.alert.clone();
        *self.found.lock() = Some(fault);
        error.into()
    }
}

type Signed = Result<HandshakeSignatureValid, rustls::Error>;

impl ResolvesClientCert for Verifier {
    fn resolve(&self, issuers: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.accepted_issuers.get_or_init(|| issuers.iter().map(|name| name.to_vec()).collect());
        self.material.own.as_ref().map(|own| Arc::clone(&own.key))
    }

    fn has_certs(&self) -> bool {
        self.material.own.is_some()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        signers: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(leaf, signers, Presenter::Server(host))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signed {
        self.verify_signature(ProtocolVersion::TLSv1_2, message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signed {
        self.verify_signature(ProtocolVersion::TLSv1_3, message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.trust().is_some()
    }

    /// Sends no CA hints, so that a client presents whichever certificate it has, and the error can
    /// report what is wrong with that certificate.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        signers: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(leaf, signers, Presenter::Client)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signed {
        self.verify_signature(ProtocolVersion::TLSv1_2, message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Signed {
        self.verify_signature(ProtocolVersion::TLSv1_3, message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
