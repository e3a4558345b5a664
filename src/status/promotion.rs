//! The status of an instance whose standby was promoted, and that guards the old
//! primary. Pure.

use serde::{Deserialize, Serialize};

use super::writability::Writability;
use crate::etcd::plural::pluralize;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PromotionPage {
    pub old_primary: OldPrimaryState,
    /// The evidence behind `old_primary`.
    #[serde(default)]
    pub writability: Writability,
    /// Why the old primary is unreachable, cannot be checked, or cannot be frozen.
    pub detail: Option<String>,
    /// True if the guard freezes the old primary whenever it accepts writes.
    pub keeps_frozen: bool,
    /// How often this instance has frozen the old primary.
    pub freezes: u64,
    /// How many leases clients still renew on the old primary.
    pub leases_left_behind: usize,
    /// True while it is too early to tell whether a client renews a lease there.
    #[serde(default)]
    pub awaits_renewals: bool,
    /// Up to a hundred of those leases.
    pub leases: Vec<LeaseLeftBehind>,
    /// Why the leases cannot be observed or renewed.
    pub lease_error: Option<String>,
    /// Why the promotion's records cannot be read.
    pub error: Option<String>,
    /// A readable sentence on the old primary. `warnings` has a sentence for each problem.
    pub summary: String,
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OldPrimaryState {
    /// Not checked yet, running but unverifiable, or `--primary-endpoints` is not set.
    #[default]
    Unknown,
    /// No member with a leader responds.
    Unreachable,
    Frozen,
    Writable,
    /// The old primary was made a standby or wiped, or `promote --forget` was run.
    Released,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaseLeftBehind {
    /// In hexadecimal.
    pub id: String,
    /// The lease's first keys, escaped.
    pub keys: Vec<String>,
    /// True if the new primary no longer has the lease, so that its locks can have two holders.
    pub has_expired: bool,
}

impl OldPrimaryState {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "not checked",
            Self::Unreachable => "unreachable",
            Self::Frozen => "frozen",
            Self::Writable => "writable",
            Self::Released => "no longer guarded",
        }
    }
}

impl PromotionPage {
    pub fn stop_guarding(&mut self, state: OldPrimaryState) {
        *self = Self {
            old_primary: state,
            freezes: self.freezes,
            ..Self::default()
        };
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.old_primary != OldPrimaryState::Released
            && (self.error.is_some() || self.lease_error.is_some())
    }

    pub(super) fn summarize(&self) -> String {
        let mut text = self.old_primary.name().to_owned();
        if self.keeps_frozen && self.old_primary == OldPrimaryState::Unreachable {
            text += ", and will be frozen if it returns";
        }
        match (self.old_primary, &self.detail) {
            (OldPrimaryState::Unreachable, Some(why)) => text += &format!(": {why}"),
            (OldPrimaryState::Frozen, _) if self.leases_left_behind == 0 => {
                text += match self.awaits_renewals {
                    true => {
                        "; clients may still be there: their leases are not yet due for renewal"
                    }
                    false => "; no lease renewals were seen there",
                };
            }
            _ => {}
        }
        text
    }

    pub(super) fn warn(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.old_primary == OldPrimaryState::Writable {
            let cause = self.detail.as_ref().map(|why| format!(": {why}"));
            warnings.push(format!(
                "SPLIT BRAIN: the old primary accepts writes{}; hint: stop its members",
                cause.unwrap_or_default()
            ));
        }
        if self.writability == Writability::UNVERIFIABLE {
            warnings.push(format!(
                "POSSIBLE SPLIT BRAIN: a server is running at the old primary's endpoints, and \
                 cannot be guarded: {}; hint: stop it, or correct the --primary-* options",
                self.detail.as_deref().unwrap_or_default()
            ));
        }
        if self.freezes > 0 && self.old_primary != OldPrimaryState::Released {
            warnings.push(format!(
                "this instance found the old primary writable, and froze it ({}); hint: the dry \
                 run of a failback lists any writes",
                pluralize(self.freezes, "time")
            ));
        }
        if self.leases_left_behind > 0 {
            warnings.push(format!(
                "clients still renew {} on the old primary; hint: move those clients, or stop the \
                 old primary's members",
                pluralize(self.leases_left_behind, "lease")
            ));
        }
        warnings.extend(self.leases.iter().map(|lease| {
            let keys = match lease.keys.is_empty() {
                true => "no keys".to_owned(),
                false => lease.keys.join(", "),
            };
            let state = match lease.has_expired {
                true if !self.writability.is_known() => {
                    "ended in the new primary, so its locks can have two owners if the old primary \
                     is still running: "
                }
                true => "EXPIRED in the new primary, so its locks can have two owners: ",
                false => "",
            };
            format!("lease {}: {state}{keys}", lease.id)
        }));
        let errors = [&self.error, &self.lease_error].into_iter().flatten();
        warnings.extend(errors.map(|why| format!("the guard is interrupted: {why}")));
        warnings
    }
}
