//! Reads and parses the TLS files of a link: the local certificate and key, the trusted CAs and the
//! revocation list.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use super::certificate::{Certificate, without_zeros};
use super::private_key::{self, KeyError};
use super::settings::{Link, TlsSettings};
use super::trust::{Revoked, Trust};
use super::x509::Parsed;

/// The parsed files of a link.
#[derive(Debug, Default)]
pub(super) struct Material {
    pub(super) own: Option<LocalIdentity>,
    pub(super) trust: Option<Trust>,
    /// Certificates to monitor for expiry, each with its description for messages.
    pub(super) monitored: Vec<(String, Certificate)>,
}

/// The certificate and key that etcd-syncer presents.
#[derive(Clone, Debug)]
pub(super) struct LocalIdentity {
    /// The description for messages: "our certificate /x/tls.crt".
    pub(super) name: String,
    pub(super) certificate: Certificate,
    pub(super) key: Arc<CertifiedKey>,
}

/// More than any certificate needs. Guards against endless files such as devices.
const FILE_BYTES_MAX: u64 = 16 << 20;

impl Material {
    pub(super) fn of(settings: &TlsSettings, files: &PemFiles) -> Result<Self, Fatal> {
        let mut dated = Vec::new();
        let own = match (&files.cert, &files.key) {
            (Some(cert), Some(key)) => {
                let own = LocalIdentity::new(cert, key)?;
                dated.extend(named(&own.name, &own.key.cert));
                Some(own)
            }
            _ => None,
        };
        let trust = match &files.trusted_ca {
            Some(file) => {
                let roots = file.certificates()?;
                // Unused CAs may expire and remain in the file, so only two are monitored: the one
                // that expires last, and the one that the local certificate depends on.
                let name = format!("the CA in {}", file.path.display());
                let last = named(&name, &roots).max_by_key(|(_, root)| root.not_after);
                dated.extend(last);
                let issuer = own.as_ref().and_then(|own| issuer_of(&own.key.cert, &roots));
                dated.extend(issuer.map(|issuer| (name, issuer)));
                Some(trust(settings, file, roots, files.revoked.as_ref())?)
            }
            None => None,
        };
        Ok(Self { own, trust, monitored: dated })
    }
}

pub(super) struct PemFiles {
    cert: Option<PemFile>,
    key: Option<PemFile>,
    trusted_ca: Option<PemFile>,
    revoked: Option<PemFile>,
}

impl PemFiles {
    pub(super) fn read(settings: &TlsSettings) -> Result<Self, Fatal> {
        let options = settings.link.options();
        let read = |option, path: Option<&PathBuf>| {
            path.map(|path| PemFile::read(option, path)).transpose()
        };
        let pair = settings.pair.as_ref();
        Ok(Self {
            cert: read(options.cert, pair.map(|pair| &pair.cert))?,
            key: read(options.key, pair.map(|pair| &pair.key))?,
            trusted_ca: read(options.trusted_ca, settings.trusted_ca.as_ref())?,
            revoked: read(settings.link.crl_option(), settings.revoked.as_ref())?,
        })
    }

    /// A hash of all files' contents, to detect changes.
    pub(super) fn digest(&self) -> u128 {
        let mut digest = xxhash_rust::xxh3::Xxh3::new();
        for file in [&self.cert, &self.key, &self.trusted_ca, &self.revoked] {
            let bytes = file.as_ref().map_or(&[][..], |file| &file.bytes);
            digest.update(&bytes.len().to_le_bytes());
            digest.update(bytes);
        }
        digest.digest128()
    }
}

/// The content of a file, and the option that specifies it.
struct PemFile {
    option: &'static str,
    path: PathBuf,
    bytes: Vec<u8>,
}

impl PemFile {
    fn read(option: &'static str, path: &Path) -> Result<Self, Fatal> {
        use std::io::Read as _;
        let failed = |why: std::io::Error| {
            let path = shown(path);
            fatal![Cause::Usage, "cannot read {option} {path}: {why}"].about_option(option)
        };
        let mut bytes = Vec::new();
        let file = std::fs::File::open(path).map_err(failed)?;
        file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(failed)?;
        Ok(Self { option, path: path.to_owned(), bytes })
    }

    /// `why` must not quote the file, which may contain a key.
    fn error(&self, why: impl Display) -> Fatal {
        let (option, path) = (self.option, self.path.display());
        fatal![Cause::Usage, "{option} {path}: {why}"].about_option(option)
    }

    fn sections<T: PemObject>(&self) -> Result<Vec<T>, Fatal> {
        let found: Result<_, _> = T::pem_slice_iter(&separated(&self.bytes)).collect();
        found.map_err(|error| self.error(malformed(&error)))
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Fatal> {
        let found = self.sections()?;
        if found.is_empty() {
            return Err(self.error("the file contains no PEM certificate"));
        }
        Ok(found)
    }

    /// Reads a revocation list, which may be PEM or DER.
    fn revoked(&self) -> Result<Revoked, Fatal> {
        let mut lists: Vec<CertificateRevocationListDer<'_>> = self.sections()?;
        if lists.is_empty() {
            lists.push(self.bytes.clone().into());
        }
        let mut serials = BTreeSet::new();
        for list in lists {
            let (_, list) = CertificateRevocationList::from_der(&list)
                .map_err(|_| self.error("the file contains no certificate revocation list"))?;
            let revoked = list.iter_revoked_certificates();
            serials.extend(revoked.map(|revoked| without_zeros(revoked.raw_serial()).to_vec()));
        }
        Ok(Revoked { serials, list: self.path.display().to_string() })
    }
}

/// Formats a path for messages. A path that does not exist and starts with neither a slash nor a
/// dot is hidden, because the operator may have passed a key's content instead of its path.
pub fn shown(path: &Path) -> String {
    let text = path.display().to_string();
    if path.exists() || text.starts_with(['/', '.']) && !text.contains('\n') {
        return text;
    }
    "(not a path; the value is hidden because it may be a secret)".to_owned()
}

/// Describes a PEM error. The library's own messages quote the file, which may contain a key.
fn malformed(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::MissingSectionEnd { .. } => "an -----END line is missing",
        pem::Error::IllegalSectionStart { .. } => "a -----BEGIN line is malformed",
        pem::Error::Base64Decode(_) => "the text after a -----BEGIN line is not valid base64",
        pem::Error::SectionTooLarge => "a PEM section is too large",
        pem::Error::Io(_) | pem::Error::NoItemsFound | _ => "the file is not in PEM format",
    }
}

/// Normalizes PEM so that every block starts on a new line; the library would skip other blocks.
/// `cat` joins two lines if a file has no final newline, and Windows tools add a byte-order mark.
fn separated(pem: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(pem).replace('\u{feff}', "");
    let lines = text.split_inclusive('\n').map(|line| {
        if line.starts_with("-----END ") {
            line.replace("-----BEGIN ", "\n-----BEGIN ")
        } else {
            line.to_owned()
        }
    });
    lines.collect::<String>().into_bytes()
}

fn named<'a>(
    name: &'a str,
    chain: &'a [CertificateDer<'_>],
) -> impl Iterator<Item = (String, Certificate)> {
    let read = chain.iter().filter_map(Certificate::read);
    read.map(|certificate| (name.to_owned(), certificate))
}

/// The CA that has signed a certificate of `chain`. Of several, as after a renewal with the same
/// key, the one that expires last.
fn issuer_of(chain: &[CertificateDer<'_>], roots: &[CertificateDer<'_>]) -> Option<Certificate> {
    let chain = Vec::from_iter(chain.iter().filter_map(|der| Parsed::new(der)));
    roots
        .iter()
        .filter_map(|der| Parsed::new(der))
        .filter(|root| chain.iter().any(|link| link.is_signed_by(root)))
        .map(|root| root.summary)
        .max_by_key(|root| root.not_after)
}

impl LocalIdentity {
    /// Generates a self-signed certificate, for peers that do not verify it.
    pub(super) fn generate(link: Link) -> Result<Self, Fatal> {
        let failed = |why: String| {
            fatal![Cause::Usage, format!("cannot create a certificate for {}: {why}", link.name())]
        };
        let made = rcgen::generate_simple_self_signed(["etcd-syncer".to_owned()]);
        let made = made.map_err(|error| failed(error.to_string()))?;
        let der = made.cert.der().clone();
        let certificate = Certificate::read(&der)
            .ok_or_else(|| failed("the generated certificate cannot be parsed".to_owned()))?;
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let key = private_key::certified(vec![der], key);
        Ok(Self {
            name: "etcd-syncer's auto-generated certificate".to_owned(),
            certificate,
            key: Arc::new(key.map_err(|error| failed(error.to_string()))?),
        })
    }

    fn new(cert: &PemFile, key: &PemFile) -> Result<Self, Fatal> {
        let path = cert.path.display();
        let chain = cert.certificates()?;
        let certificate = chain.first().and_then(Certificate::read);
        let certificate =
            certificate.ok_or_else(|| cert.error("the file is not an X.509 certificate"))?;
        let private = PrivateKeyDer::from_pem_slice(&separated(&key.bytes)).map_err(|_| {
            key.error("the file contains no PEM private key, or the key is encrypted")
        })?;
        let certified = private_key::certified(chain, private).map_err(|error| match error {
            KeyError::Mismatch => {
                key.error(format!("the key does not match {} {path}", cert.option))
            }
            KeyError::Unsupported => key.error(error.to_string()),
        })?;
        let name = format!("etcd-syncer's certificate {path}");
        Ok(Self { name, certificate, key: Arc::new(certified) })
    }
}

fn trust(
    settings: &TlsSettings,
    file: &PemFile,
    roots: Vec<CertificateDer<'static>>,
    revoked: Option<&PemFile>,
) -> Result<Trust, Fatal> {
    let PemFile { option, path, .. } = file;
    // A CA bundle may contain unusable certificates. They are ignored unless all are unusable.
    let malformed = roots.iter().filter(|der| Parsed::new(der).is_none()).count();
    if malformed == roots.len() {
        return Err(file.error("the file contains no usable CA certificate"));
    }
    if malformed > 0 {
        tracing::warn!(option, path = %path.display(), malformed, "ignored malformed CAs");
    }
    Ok(Trust {
        roots,
        trusted: format!("{option} {}", path.display()),
        revoked: revoked.map(PemFile::revoked).transpose()?.unwrap_or_default(),
        allowed_names: settings.allowed_names.clone(),
        allowed_hosts: settings.allowed_hosts.clone(),
        accepts_common_name: settings.link == Link::ZooKeeper,
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CertifiedIssuer, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn the_ca_in_use_is_monitored_among_others_of_the_same_name() {
        let [retired, in_use, next] = [2020, 2030, 2040].map(|year| {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 1, 1);
            CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
        });
        let key = KeyPair::generate().unwrap();
        let own = CertificateParams::default().signed_by(&key, &in_use).unwrap();
        let file = |pem: String| Some(PemFile { option: "", path: "x".into(), bytes: pem.into() });
        let files = PemFiles {
            cert: file(own.pem()),
            key: file(key.serialize_pem()),
            trusted_ca: file([retired.pem(), in_use.pem(), next.pem()].concat()),
            revoked: None,
        };
        let settings = TlsSettings::new(Link::Peer);
        let monitored = Material::of(&settings, &files).unwrap().monitored;
        let expiries = monitored.iter().map(|(_, certificate)| certificate.not_after);
        assert_eq!(expiries.min(), Some(date_time_ymd(2030, 1, 1).into()));
    }
}
