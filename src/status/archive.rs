//! The archive's section of the status page. Pure.

use indicatif::HumanBytes;
use serde::{Deserialize, Serialize};

use crate::archive::write::ArchiveStatus;
use crate::text::{Message, message, without_hints};

/// An idle primary's archive advances twice in this time.
const AGE_MAX_SECONDS: f64 = 75.0;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ArchivePage {
    pub url: String,
    pub has_standby: bool,
    /// The newest restorable time, in seconds since the Unix epoch. Only the active instance knows
    /// it.
    pub restorable_until: Option<f64>,
    pub summary: String,
    /// Entries that wait for their upload.
    pub spool_bytes: u64,
    /// Why the latest writes cannot be restored, or another failure of archiving.
    pub problem: Option<Message>,
}

/// The configured archive of an instance.
#[derive(Clone, Debug)]
pub struct ArchiveSetup {
    pub url: String,
    pub has_standby: bool,
}

impl ArchivePage {
    pub(super) fn of(
        setup: &ArchiveSetup,
        status: &ArchiveStatus,
        is_passive: bool,
        now: f64,
    ) -> Self {
        let until = status.restorable_until().filter(|_| !is_passive);
        let age = until.map(|it| (now - it.unix_seconds()).max(0.0));
        let delay = match age {
            _ if is_passive => None,
            Some(age) if age > AGE_MAX_SECONDS => {
                let why = message!["the archive has not advanced for {age:.0} s"];
                Some(why.with_id("archive-behind"))
            }
            Some(_) if !status.needs_base => None,
            _ => {
                let why = message!["the latest writes cannot be restored from the archive yet"];
                Some(why.with_id("archive-starting"))
            }
        };
        let pending = match status.spool_bytes {
            0 => String::new(),
            bytes => format!("; {} not uploaded yet", HumanBytes(bytes)),
        };
        Self {
            url: setup.url.clone(),
            has_standby: setup.has_standby,
            restorable_until: until.map(|it| it.unix_seconds()),
            summary: match until.zip(age) {
                Some((until, age)) => format!("restorable until {until} ({age:.0} s ago){pending}"),
                None if is_passive => "written by the active instance".to_owned(),
                None => "no restorable state is known".to_owned(),
            },
            spool_bytes: status.spool_bytes,
            problem: (status.errors.values().cloned())
                .reduce(|all, it| all.with_detail(&format!("; {}", without_hints(&it))))
                .or(delay),
        }
    }
}
