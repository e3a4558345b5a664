//! Issues TLS certificates and revocation lists for tests, including deliberately invalid ones.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SanType, SerialNumber,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A test CA that signs any request.
#[derive(Debug)]
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// The contents of a certificate to issue. By default it is valid from yesterday until tomorrow,
/// for both client and server authentication.
#[derive(Clone, Debug)]
pub struct CertificateSpec {
    pub common_name: String,
    /// DNS names and IP addresses for the subject alternative name.
    pub hosts: Vec<String>,
    pub for_clients: bool,
    pub for_servers: bool,
    pub from: SystemTime,
    pub until: SystemTime,
    pub serial: u64,
}

/// The paths of a certificate and its private key.
#[derive(Clone, Debug)]
pub struct Files {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl CertificateSpec {
    pub fn new(common_name: &str, hosts: &[&str]) -> Self {
        Self {
            common_name: common_name.to_owned(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            for_clients: true,
            for_servers: true,
            from: SystemTime::now() - DAY,
            until: SystemTime::now() + DAY,
            serial: fastrand::u64(1..),
        }
    }
}

/// A handshake with rcgen's default, P-384, costs several times as much processor time.
fn new_key() -> Result<KeyPair> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("cannot make a key")
}

impl Authority {
    /// Creates a self-signed CA.
    pub fn new(name: &str) -> Result<Self> {
        // The tests' own clients then use the cheaper key exchange too.
        etcd_syncer_net::tls::install_default_provider();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        Ok(Self(CertifiedIssuer::self_signed(params, key)?))
    }

    /// The CA's certificate.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Writes the CA's certificate to `path`.
    pub fn write(&self, path: &Path) -> Result<PathBuf> {
        write(path, self.pem().as_bytes())?;
        Ok(path.to_owned())
    }

    /// Signs a certificate, and writes it and its new key to `<name>.crt` and `<name>.key`. Each
    /// file is replaced atomically.
    pub fn issue(&self, spec: &CertificateSpec, directory: &Path, name: &str) -> Result<Files> {
        let mut params = CertificateParams::default();
        let common_name = spec.common_name.as_str();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(spec.serial.into());
        params.not_before = spec.from.into();
        params.not_after = spec.until.into();
        for host in &spec.hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into()?),
            });
        }
        for (is_allowed, purpose) in [
            (spec.for_clients, ExtendedKeyUsagePurpose::ClientAuth),
            (spec.for_servers, ExtendedKeyUsagePurpose::ServerAuth),
        ] {
            if is_allowed {
                params.extended_key_usages.push(purpose);
            }
        }
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.0)?;
        let files = Files {
            cert: directory.join(format!("{name}.crt")),
            key: directory.join(format!("{name}.key")),
        };
        write(&files.cert, certificate.pem().as_bytes())?;
        write(&files.key, key.serialize_pem().as_bytes())?;
        Ok(files)
    }

    /// Writes a CRL that revokes these serial numbers: in PEM if the file's extension is `pem`,
    /// otherwise in DER.
    pub fn revoke(&self, serials: &[u64], path: &Path) -> Result<()> {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: SystemTime::now().into(),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: SystemTime::now().into(),
            next_update: (SystemTime::now() + DAY).into(),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.0)?;
        if path.extension().is_some_and(|extension| extension == "pem") {
            return write(path, list.pem()?.as_bytes());
        }
        write(path, list.der())
    }
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, bytes)
        .and_then(|()| std::fs::rename(&new, path))
        .with_context(|| format!("cannot write {}", path.display()))
}
