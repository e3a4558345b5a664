//! Verifies the signatures of certificates and handshakes, with `ring` where it supports the
//! algorithm and with RustCrypto otherwise. Pure.
//!
//! # Source
//! Go 1.26 `crypto/x509/x509.go` checkSignature; RFC 8446, 4.2.3.

use etcd_syncer_base::text::{Message, ToMessage, message};
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest;
use ring::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use rustls::{ProtocolVersion, SignatureScheme};
use x509_parser::asn1_rs::Oid;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry as oids;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use Algorithm::{Ecdsa, Ed25519, RsaPkcs1, RsaPss};
use Hash::{Sha256, Sha384, Sha512};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub(in crate::tls) enum SignatureError {
    Mismatch,
    Algorithm,
    Key,
}

impl ToMessage for SignatureError {
    fn to_message(&self) -> Message {
        match self {
            Self::Mismatch => message!["the signature does not match the key"],
            Self::Algorithm => message![
                "its chain has an insecure or unknown signature algorithm, such as SHA-1",
                hint = "sign with SHA-256"
            ],
            Self::Key => message![
                "its chain has a key other than RSA (2048 to 8192 bits), P-256, P-384, P-521, \
                 Ed25519"
            ],
        }
    }
}

#[derive(Clone, Copy)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Clone, Copy)]
enum Algorithm {
    Ecdsa(Hash),
    Ed25519,
    RsaPkcs1(Hash),
    RsaPss(Hash),
}

#[derive(Clone, Copy)]
enum Key {
    P256,
    P384,
    P521,
    Ed25519,
    Rsa,
}

/// In the order of preference.
const SCHEMES: [(SignatureScheme, Algorithm); 10] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Ecdsa(Sha256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Ecdsa(Sha384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Ecdsa(Sha512)),
    (SignatureScheme::ED25519, Ed25519),
    (SignatureScheme::RSA_PSS_SHA256, RsaPss(Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, RsaPss(Sha384)),
    (SignatureScheme::RSA_PSS_SHA512, RsaPss(Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA256, RsaPkcs1(Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, RsaPkcs1(Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA512, RsaPkcs1(Sha512)),
];

const ALGORITHMS: [(Oid<'static>, Algorithm); 7] = [
    (oids::OID_SIG_ECDSA_WITH_SHA256, Ecdsa(Sha256)),
    (oids::OID_SIG_ECDSA_WITH_SHA384, Ecdsa(Sha384)),
    (oids::OID_SIG_ECDSA_WITH_SHA512, Ecdsa(Sha512)),
    (oids::OID_SIG_ED25519, Ed25519),
    (oids::OID_PKCS1_SHA256WITHRSA, RsaPkcs1(Sha256)),
    (oids::OID_PKCS1_SHA384WITHRSA, RsaPkcs1(Sha384)),
    (oids::OID_PKCS1_SHA512WITHRSA, RsaPkcs1(Sha512)),
];

const HASHES: [(Oid<'static>, Hash); 3] = [
    (oids::OID_NIST_HASH_SHA256, Sha256),
    (oids::OID_NIST_HASH_SHA384, Sha384),
    (oids::OID_NIST_HASH_SHA512, Sha512),
];

const CURVES: [(Oid<'static>, Key); 3] = [
    (oids::OID_EC_P256, Key::P256),
    (oids::OID_NIST_EC_P384, Key::P384),
    (oids::OID_NIST_EC_P521, Key::P521),
];

/// 2048 to 8192 bits, plus a leading zero byte.
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1025;

/// The schemes that [`verify_handshake`] supports.
pub(in crate::tls) fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.map(|(scheme, _)| scheme).to_vec()
}

/// Checks that the remote end of a handshake has the private key of `certificate`.
pub(in crate::tls) fn verify_handshake(
    certificate: &[u8],
    version: ProtocolVersion,
    scheme: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> Result<(), SignatureError> {
    let (_, certificate) =
        X509Certificate::from_der(certificate).map_err(|_| SignatureError::Key)?;
    let key = certificate.public_key();
    let algorithm = find(&SCHEMES, &scheme).ok_or(SignatureError::Algorithm)?;
    // TLS 1.3 ties each curve to one hash, and does not allow PKCS #1 signatures.
    let suits_tls13 = matches!(
        (Key::of(key).ok_or(SignatureError::Key)?, algorithm),
        (Key::P256, Ecdsa(Sha256))
            | (Key::P384, Ecdsa(Sha384))
            | (Key::P521, Ecdsa(Sha512))
            | (Key::Ed25519, Ed25519)
            | (Key::Rsa, RsaPss(_))
    );
    if version != ProtocolVersion::TLSv1_2 && !suits_tls13 {
        return Err(SignatureError::Algorithm);
    }
    verify(key, algorithm, message, signature)
}

/// Checks that the key of `issuer` has signed `child`.
pub(super) fn verify_certificate(
    child: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), SignatureError> {
    let algorithm = Algorithm::of(&child.signature).ok_or(SignatureError::Algorithm)?;
    let message = child.tbs_certificate.as_ref();
    let signature = &child.signature_value.data;
    verify(issuer.public_key(), algorithm, message, signature)
}

fn verify(
    key: &SubjectPublicKeyInfo<'_>,
    algorithm: Algorithm,
    message: &[u8],
    signature: &[u8],
) -> Result<(), SignatureError> {
    let bytes: &[u8] = &key.subject_public_key.data;
    let by_ring = |algorithm: &'static dyn VerificationAlgorithm| {
        let key = UnparsedPublicKey::new(algorithm, bytes);
        key.verify(message, signature).is_ok()
    };
    let is_valid = match (Key::of(key).ok_or(SignatureError::Key)?, algorithm) {
        (Key::Rsa, RsaPkcs1(Sha256)) => by_ring(&algorithms::RSA_PKCS1_2048_8192_SHA256),
        (Key::Rsa, RsaPkcs1(Sha384)) => by_ring(&algorithms::RSA_PKCS1_2048_8192_SHA384),
        (Key::Rsa, RsaPkcs1(Sha512)) => by_ring(&algorithms::RSA_PKCS1_2048_8192_SHA512),
        (Key::Rsa, RsaPss(Sha256)) => by_ring(&algorithms::RSA_PSS_2048_8192_SHA256),
        (Key::Rsa, RsaPss(Sha384)) => by_ring(&algorithms::RSA_PSS_2048_8192_SHA384),
        (Key::Rsa, RsaPss(Sha512)) => by_ring(&algorithms::RSA_PSS_2048_8192_SHA512),
        (Key::Ed25519, Ed25519) => by_ring(&algorithms::ED25519),
        (Key::P256, Ecdsa(Sha256)) => by_ring(&algorithms::ECDSA_P256_SHA256_ASN1),
        (Key::P256, Ecdsa(Sha384)) => by_ring(&algorithms::ECDSA_P256_SHA384_ASN1),
        (Key::P384, Ecdsa(Sha256)) => by_ring(&algorithms::ECDSA_P384_SHA256_ASN1),
        (Key::P384, Ecdsa(Sha384)) => by_ring(&algorithms::ECDSA_P384_SHA384_ASN1),
        (Key::P256, Ecdsa(Sha512)) => by_rust_crypto(
            p256::ecdsa::VerifyingKey::from_sec1_bytes(bytes),
            p256::ecdsa::Signature::from_der(signature),
            Sha512.of(message),
        ),
        (Key::P384, Ecdsa(Sha512)) => by_rust_crypto(
            p384::ecdsa::VerifyingKey::from_sec1_bytes(bytes),
            p384::ecdsa::Signature::from_der(signature),
            Sha512.of(message),
        ),
        (Key::P521, Ecdsa(hash)) => by_rust_crypto(
            p521::ecdsa::VerifyingKey::from_sec1_bytes(bytes),
            p521::ecdsa::Signature::from_der(signature),
            hash.of(message),
        ),
        _ => false,
    };
    is_valid.then_some(()).ok_or(SignatureError::Mismatch)
}

fn by_rust_crypto<S>(
    key: Result<impl PrehashVerifier<S>, p521::ecdsa::Error>,
    signature: Result<S, p521::ecdsa::Error>,
    digest: digest::Digest,
) -> bool {
    let verified = key.and_then(|key| key.verify_prehash(digest.as_ref(), &signature?));
    verified.is_ok()
}

impl Hash {
    fn of(self, message: &[u8]) -> digest::Digest {
        let algorithm = match self {
            Sha256 => &digest::SHA256,
            Sha384 => &digest::SHA384,
            Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, message)
    }
}

impl Algorithm {
    fn of(identifier: &AlgorithmIdentifier<'_>) -> Option<Self> {
        if identifier.algorithm != oids::OID_PKCS1_RSASSAPSS {
            return find(&ALGORITHMS, &identifier.algorithm);
        }
        // Like Go, ring verifies only a salt as long as the hash, and a mask made with that hash.
        let parameters = RsaSsaPssParams::try_from(identifier.parameters.as_ref()?).ok()?;
        find(&HASHES, parameters.hash_algorithm_oid()).map(RsaPss)
    }
}

impl Key {
    fn of(key: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let identifier = &key.algorithm;
        if identifier.algorithm == oids::OID_KEY_TYPE_EC_PUBLIC_KEY {
            return find(&CURVES, &identifier.parameters.as_ref()?.as_oid().ok()?);
        }
        if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
            return RSA_MODULUS_BYTES.contains(&rsa.modulus.len()).then_some(Self::Rsa);
        }
        (identifier.algorithm == oids::OID_SIG_ED25519).then_some(Self::Ed25519)
    }
}

fn find<K: PartialEq, V: Copy>(table: &[(K, V)], key: &K) -> Option<V> {
    table.iter().find(|row| row.0 == *key).map(|row| row.1)
}
