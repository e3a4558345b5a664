//! Keeps a link's current certificates, reloads them when the files change, and warns before they
//! expire.
//!
//! ```text
//! each handshake, a timer --> read the files --unchanged--> keep the current certificates
//!                                +--changed and valid--> replace them; an alarm if they are unfit
//!                                +--unusable or not yet valid--> keep them, raise an alarm
//! ```
//!
//! Changes are detected by content, so it does not matter how the files were replaced.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::time::Instant;

use super::certificate::Certificate;
use super::certificate_error::{CertificateFault, shown};
use super::pem_files::{LocalIdentity, Material, PemFiles};
use super::server_certificates::ServerCertificates;
use super::settings::{Link, TlsSettings};

/// The TLS settings and current certificates of a link. Clones share them.
#[derive(Clone, Debug)]
pub struct Tls {
    pub(super) settings: Arc<TlsSettings>,
    state: Arc<Mutex<TlsState>>,
}

#[derive(Debug)]
struct TlsState {
    material: Arc<Material>,
    digest: u128,
    read_at: Instant,
    /// Why the changed files cannot be used, and since when.
    unusable: Option<(Message, Instant)>,
    /// Why the remote end will reject the reloaded certificate. Open connections hide that.
    unfit: Option<Message>,
    servers: ServerCertificates,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateStatus {
    pub link: Link,
    /// Whether the remote end's certificates are verified.
    pub is_verified: bool,
    /// The earliest expiry among the local certificates and those that servers have presented.
    pub expires: Option<SystemTime>,
    /// Describes the certificate that expires then.
    pub first_to_expire: Option<String>,
    pub alarm: Option<CertificateAlarm>,
    /// True if the changed files are unusable, or the remote end will reject them.
    pub is_renewal_faulty: bool,
}

/// A certificate problem that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateAlarm {
    /// True if a certificate has expired, so that new connections already fail.
    pub is_expired: bool,
    pub text: Message,
}

/// Minimum time between reads of the files.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How often the files are checked when there are no handshakes.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// Grace period before unusable files raise an alarm. The certificate and the key are replaced one
/// after the other, and briefly do not match.
const REPLACEMENT_GRACE: Duration = Duration::from_secs(3);

impl Tls {
    /// Loads a link's files for the first time. Expired certificates are not an error here.
    pub fn load(settings: TlsSettings) -> Result<Self, Fatal> {
        let files = PemFiles::read(&settings)?;
        let mut material = Material::of(&settings, &files)?;
        if settings.link == Link::Peer && material.own.is_none() {
            material.own = Some(LocalIdentity::generate(settings.link)?);
        }
        let state = TlsState {
            material: Arc::new(material),
            digest: files.digest(),
            read_at: Instant::now(),
            unusable: None,
            unfit: None,
            servers: ServerCertificates::default(),
        };
        Ok(Self { settings: Arc::new(settings), state: Arc::new(Mutex::new(state)) })
    }

    pub(super) async fn current(&self) -> Arc<Material> {
        let is_due = self.state.lock().read_at.elapsed() >= READ_INTERVAL;
        if is_due && !self.settings.has_no_files() {
            let this = self.clone();
            // If the reload panics, the old certificates remain in use.
            let _ = tokio::task::spawn_blocking(move || this.reload_files()).await;
        }
        Arc::clone(&self.state.lock().material)
    }

    /// Monitors the chain of a server, unless servers are not verified.
    pub(super) fn note_server(&self, address: &str, chain: &[CertificateDer<'_>]) {
        let mut state = self.state.lock();
        if state.material.trust.is_some() {
            state.servers.note(address, chain);
        }
    }

    fn reload_files(&self) {
        let files = PemFiles::read(&self.settings);
        let mut state = self.state.lock();
        state.read_at = Instant::now();
        let unusable = self.replace(&mut state, files).err();
        let since = state.unusable.as_ref().map(|(_, since)| *since);
        state.unusable = unusable.map(|why| (why, since.unwrap_or_else(Instant::now)));
    }

    /// Switches to the new files if they changed, or returns why they are unusable.
    fn replace(&self, state: &mut TlsState, files: Result<PemFiles, Fatal>) -> Result<(), Message> {
        let files = files.map_err(|error| error.to_message())?;
        if files.digest() == state.digest {
            return Ok(());
        }
        let material = Material::of(&self.settings, &files).map_err(|error| error.to_message())?;
        if let Some(why) = material.not_yet_valid(SystemTime::now()) {
            return Err(why);
        }
        let expires = material.expires().map(shown).unwrap_or_default();
        let link = self.settings.link.name();
        tracing::info!(link, expires, "reloaded the certificates");
        state.unfit = material.why_unfit(&self.settings, SystemTime::now());
        state.digest = files.digest();
        state.material = Arc::new(material);
        Ok(())
    }

    pub fn has_certificate(&self) -> bool {
        self.settings.pair.is_some()
    }

    /// The same settings for a client that presents no certificate.
    pub fn without_certificate(&self) -> Result<Self, Fatal> {
        Self::load(TlsSettings { pair: None, ..TlsSettings::clone(&self.settings) })
    }

    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let settings = &*self.settings;
        let pair = settings.pair.iter().flat_map(|pair| [&pair.cert, &pair.key]);
        pair.chain(&settings.trusted_ca).chain(&settings.revoked)
    }

    /// The local certificate's common name, which etcd uses as the user name.
    pub fn common_name(&self) -> Option<String> {
        let material = Arc::clone(&self.state.lock().material);
        let own = material.own.as_ref()?;
        own.certificate.common_name.clone()
    }

    /// Reloads the certificates and logs alarms, even without connections. Never returns.
    pub async fn watch(self) {
        let link = self.settings.link.name();
        let mut logged = None;
        loop {
            self.current().await;
            let alarm = self.view(SystemTime::now()).alarm;
            if alarm != logged {
                match &alarm {
                    Some(alarm) if alarm.is_expired => tracing::error!(link, "{}", alarm.text),
                    Some(alarm) => tracing::warn!(link, "{}", alarm.text),
                    None => tracing::info!(link, "certificates are valid again"),
                }
                logged = alarm;
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    pub fn view(&self, now: SystemTime) -> CertificateStatus {
        let state = self.state.lock();
        let unusable = state.unusable.as_ref();
        let unusable = unusable.filter(|(_, since)| since.elapsed() >= REPLACEMENT_GRACE);
        let unusable = unusable.map(|(why, _)| message!["cannot use the new certificates: ", why]);
        let unfit = state.unfit.as_ref().map(|why| message!["new connections will fail: ", why]);
        let renewal = unusable.or(unfit).map(|text| CertificateAlarm { is_expired: false, text });
        let of_server = state.servers.first_to_expire();
        let monitored = state.material.monitored.iter().chain(&of_server);
        let first = monitored.min_by_key(|(_, certificate)| certificate.not_after);
        CertificateStatus {
            link: self.settings.link,
            is_verified: state.material.trust.is_some(),
            expires: first.map(|(_, certificate)| certificate.not_after),
            first_to_expire: first.map(|(name, _)| name.clone()),
            is_renewal_faulty: renewal.is_some(),
            alarm: match first.and_then(|(name, certificate)| expiry_alarm(name, certificate, now))
            {
                Some(expiry) if expiry.is_expired => Some(expiry),
                expiry => renewal.or(expiry),
            },
        }
    }
}

impl Material {
    fn expires(&self) -> Option<SystemTime> {
        let dated = self.monitored.iter();
        dated.map(|(_, certificate)| certificate.not_after).min()
    }

    fn not_yet_valid(&self, now: SystemTime) -> Option<Message> {
        let late = self.monitored.iter().find(|(_, certificate)| certificate.not_before > now);
        late.map(|(name, certificate)| {
            let fault = CertificateFault::not_yet_valid(certificate.not_before, now);
            message!["{name} ", fault.message]
        })
    }
}

fn expiry_alarm(
    name: &str,
    certificate: &Certificate,
    now: SystemTime,
) -> Option<CertificateAlarm> {
    let at = certificate.not_after;
    if now > at {
        let text = message!["{name} ", CertificateFault::expired(at).message];
        return Some(CertificateAlarm { is_expired: true, text });
    }
    (now >= certificate.warn_from()).then(|| CertificateAlarm {
        is_expired: false,
        text: message![format!("{name} expires at {}", shown(at)), hint = "renew the certificate"],
    })
}
