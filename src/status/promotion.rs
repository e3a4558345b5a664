//! The status and metrics of an instance whose standby was promoted, and that guards the old
//! primary. Pure.

use serde::{Deserialize, Serialize};

use super::metrics::row::Samples::{Computed, Path};
use super::metrics::row::{Family, metric};
use super::page::{LossPage, Page};
use crate::etcd::plural::pluralize;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PromotionPage {
    pub old_primary: OldPrimaryState,
    /// Why the old primary is unreachable, or cannot be frozen.
    pub detail: Option<String>,
    /// True if the guard freezes the old primary whenever it accepts writes.
    pub keeps_frozen: bool,
    /// How often this instance has frozen the old primary.
    pub freezes: u64,
    /// How many leases clients still renew on the old primary.
    pub leases_left_behind: usize,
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
    /// Not checked yet, or `--primary-endpoints` is not set.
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

    fn summarize(&self) -> String {
        let mut text = self.old_primary.name().to_owned();
        match (self.old_primary, &self.detail) {
            (OldPrimaryState::Unreachable, Some(why)) => text += &format!(" ({why})"),
            (OldPrimaryState::Frozen, _) if self.leases_left_behind == 0 => {
                text += "; no client is seen to renew a lease there";
            }
            _ => {}
        }
        if self.keeps_frozen && self.old_primary == OldPrimaryState::Unreachable {
            text += "; it will be frozen if it returns";
        }
        text
    }

    fn warn(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.old_primary == OldPrimaryState::Writable {
            let cause = self.detail.as_ref().map(|why| format!(" ({why})"));
            warnings.push(format!(
                "SPLIT BRAIN: the old primary accepts writes{}. Stop its members",
                cause.unwrap_or_default()
            ));
        }
        if self.freezes > 0 {
            warnings.push(format!(
                "the old primary accepted writes, and was frozen again ({})",
                pluralize(self.freezes, "time")
            ));
        }
        if self.leases_left_behind > 0 {
            warnings.push(format!(
                "clients still renew {} on the old primary: move them, or stop its members",
                pluralize(self.leases_left_behind, "lease")
            ));
        }
        warnings.extend(self.leases.iter().map(|lease| {
            let keys = match (lease.has_expired, lease.keys.is_empty()) {
                (true, _) => "EXPIRED in the new primary, so its locks can have two holders",
                (false, true) => "no keys",
                (false, false) => &lease.keys.join(", "),
            };
            format!("lease {}: {keys}", lease.id)
        }));
        let errors = [&self.error, &self.lease_error].into_iter().flatten();
        warnings.extend(errors.map(|why| format!("the guard is interrupted: {why}")));
        warnings
    }
}

impl Page {
    /// Sets readiness, sync state, lag and loss for the phases `promoting` and `promoted`. Such an
    /// instance is ready, as restarting it would not help.
    pub(super) fn derive_promotion_health(&mut self, mut promotion: PromotionPage) {
        let why = match self.phase.as_str() {
            "promoted" => "the standby was promoted, and nothing is replicated",
            _ => {
                "the standby is being promoted. If that was interrupted, run the same command \
                 again, or with --abort"
            }
        };
        self.not_ready = None;
        self.not_in_sync = Some(why.into());
        self.lag = Some(self.lag_of(0, None, Some(why.into())));
        self.loss = LossPage {
            unknown: Some(why.into()),
            ..LossPage::default()
        };
        (self.check_every_seconds, self.ordered_writes) = (None, None);
        (promotion.summary, promotion.warnings) = (promotion.summarize(), promotion.warn());
        self.promotion = Some(promotion);
    }
}

pub(super) const FAMILIES: &[Family] = &[
    metric(
        "split_brain",
        "1 while the old primary accepts writes after a promotion.",
        Computed(|page| {
            let state = page.promotion.as_ref().map(|it| it.old_primary);
            f64::from(state == Some(OldPrimaryState::Writable))
        }),
    ),
    metric(
        "old_primary_freezes_total",
        "Times that the old primary accepted writes after a promotion and was frozen.",
        Path("/promotion/freezes"),
    ),
    metric(
        "leases_left_behind",
        "Leases that clients still renew on the old primary.",
        Path("/promotion/leases_left_behind"),
    ),
];
