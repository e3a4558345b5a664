//! The section of the status page on TLS: verification and certificate expiry for each kind of
//! connection.

use std::time::SystemTime;

use etcd_syncer_base::text::Message;
use etcd_syncer_net::tls::Tls;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CertificatesPage {
    /// `peer`, `standby`, `primary` or `status`.
    pub link: String,
    /// False if the other side's certificate is not verified.
    pub is_verified: bool,
    /// The earliest expiry of the connection's certificates, in seconds since the Unix epoch.
    pub expires: Option<u64>,
    /// Describes the certificate that expires then.
    pub first_to_expire: Option<String>,
    /// The action that an operator must take on the certificates.
    pub alarm: Option<Message>,
    /// True if the changed files are unusable, or the other side will reject them.
    pub is_renewal_faulty: bool,
}

impl CertificatesPage {
    pub(crate) fn of(tls: &Tls) -> Self {
        let view = tls.view(SystemTime::now());
        let since_1970 = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).ok();
        Self {
            link: view.link.name().to_owned(),
            is_verified: view.is_verified,
            expires: view.expires.and_then(since_1970).map(|time| time.as_secs()),
            first_to_expire: view.first_to_expire,
            alarm: view.alarm.map(|alarm| alarm.text),
            is_renewal_faulty: view.is_renewal_faulty,
        }
    }
}
