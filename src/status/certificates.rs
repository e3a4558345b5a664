//! The status of the certificates of each protected link.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::tls::Tls;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CertificatesPage {
    /// `peer`, `standby`, `primary` or `status`.
    pub link: String,
    /// False if the other end is not verified.
    pub is_verified: bool,
    /// When the first of its certificates expires, in seconds since 1970.
    pub expires: Option<u64>,
    /// The action that an operator must take on them.
    pub alarm: Option<String>,
}

impl CertificatesPage {
    pub(super) fn of(tls: &Tls) -> Self {
        let view = tls.view(SystemTime::now());
        let since_1970 = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).ok();
        Self {
            link: view.link.name().to_owned(),
            is_verified: view.is_verified,
            expires: view.expires.and_then(since_1970).map(|time| time.as_secs()),
            alarm: view.alarm.map(|alarm| alarm.text),
        }
    }
}
