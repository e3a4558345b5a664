//! Tests with corrupt or pathological certificates that no tool produces. The tests against real
//! etcd cover ordinary certificates.

use std::time::SystemTime;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::*;
use crate::tls::certificate::TlsRole;

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["etcd.example".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn ca() -> CertifiedIssuer<'static, KeyPair> {
    CertifiedIssuer::self_signed(params("CA"), KeyPair::generate().unwrap()).unwrap()
}

fn leaf(ca: &CertifiedIssuer<'_, KeyPair>) -> Vec<u8> {
    let key = KeyPair::generate().unwrap();
    params("leaf").signed_by(&key, ca).unwrap().der().to_vec()
}

fn check(leaf: &[u8], intermediates: &[Parsed<'_>], root: &[u8]) -> Result<(), String> {
    let leaf = Parsed::new(leaf).ok_or("malformed")?;
    let rules = ChainRules {
        roots: &[Parsed::new(root).unwrap()],
        trusted: "the file",
        role: TlsRole::Client,
        now: SystemTime::now(),
    };
    verify(&leaf, intermediates, &rules).map_err(|fault| fault.to_string())
}

#[test]
fn a_certificate_with_any_signed_bit_changed_is_refused() {
    let ca = ca();
    let leaf = leaf(&ca);
    assert_eq!(check(&leaf, &[], ca.der()), Ok(()));
    let x509 = Parsed::new(&leaf).unwrap().x509;
    // The outer sequence has a header of four bytes.
    let signed = 4..4 + x509.tbs_certificate.as_ref().len();
    let signature = leaf.len() - x509.signature_value.data.len()..leaf.len();
    for at in signed.chain(signature) {
        assert!(check(&leaf[..at], &[], ca.der()).is_err(), "cut at {at}");
        for bit in 0..8 {
            let mut changed = leaf.clone();
            changed[at] ^= 1 << bit;
            assert!(check(&changed, &[], ca.der()).is_err(), "{at}, bit {bit}");
        }
    }
}

#[test]
fn the_search_among_cas_that_all_sign_each_other_is_bounded() {
    let cas: Vec<_> = (0..12).map(|_| ca()).collect();
    let pairs = cas.iter().flat_map(|a| cas.iter().map(move |b| (a, b)));
    let crossed = pairs.map(|(a, b)| params("CA").signed_by(a.key(), b).unwrap());
    let crossed: Vec<_> = crossed.collect();
    let parsed = crossed.iter().map(|ca| Parsed::new(ca.der()).unwrap());
    let fault = check(&leaf(&cas[0]), &parsed.collect::<Vec<_>>(), ca().der());
    assert_eq!(fault.unwrap_err(), "cannot be used: its chain has too many CAs");
}
