//! Loads the local private key and checks that it matches the certificate. Pure.
//!
//! rustls can do this itself, but supports neither X.509 v1 certificates nor P-521 keys.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::{DecodePrivateKey as _, EncodePublicKey as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use super::provider;

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error("the key is not an RSA (2048 to 4096 bits), P-256, P-384, P-521 or Ed25519 key")]
    Unsupported,
    #[error("the key does not match the certificate")]
    Mismatch,
}

/// The first certificate of `chain` must be the one for `key`.
pub(super) fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, KeyError> {
    let key = match provider().key_provider.load_private_key(key.clone_key()) {
        Ok(key) => key,
        Err(_) => Arc::new(P521::read(key.secret_der()).ok_or(KeyError::Unsupported)?),
    };
    let public = key.public_key().ok_or(KeyError::Unsupported)?;
    let leaf = chain.first().and_then(|der| X509Certificate::from_der(der).ok());
    if leaf.is_none_or(|(_, leaf)| leaf.public_key().raw != public.as_ref()) {
        return Err(KeyError::Mismatch);
    }
    Ok(CertifiedKey::new(chain, key))
}

/// A P-521 signing key. The derived `Debug` does not reveal the key.
#[derive(Clone, Debug)]
struct P521(p521::ecdsa::SigningKey);

impl P521 {
    fn read(der: &[u8]) -> Option<Self> {
        let secret = p521::SecretKey::from_pkcs8_der(der).ok();
        let secret = secret.or_else(|| p521::SecretKey::from_sec1_der(der).ok())?;
        Some(Self(secret.into()))
    }
}

impl SigningKey for P521 {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let signer: Box<dyn Signer> = Box::new(self.clone());
        offered.contains(&signer.scheme()).then_some(signer)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let public = p521::PublicKey::from(self.0.verifying_key());
        Some(public.to_public_key_der().ok()?.into_vec().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521 {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signed: Result<p521::ecdsa::Signature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
