//! The status of an instance whose standby was promoted, and that guards the old
//! primary. Pure.

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use serde::{Deserialize, Serialize};

use super::writability::Writability;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PromotionPage {
    pub old_primary: OldPrimaryState,
    /// The evidence behind `old_primary`.
    pub writability: Writability,
    /// Why the old primary is unreachable, cannot be checked, or cannot be frozen.
    pub detail: Option<Message>,
    /// True if the guard freezes the old primary whenever it accepts writes.
    pub keeps_frozen: bool,
    /// True if the old primary is meant to keep serving keys that have not moved.
    #[serde(skip)]
    pub has_other_keys: bool,
    /// How often this instance has frozen the old primary.
    pub freezes: u64,
    /// How many leases clients still renew on the old primary.
    pub leases_left_behind: usize,
    /// True while it is too early to tell whether a client renews a lease there.
    pub awaits_renewals: bool,
    /// Up to a hundred of those leases.
    pub leases: Vec<LeaseLeftBehind>,
    /// How many writes the frozen old primary has rejected in the last seconds. `None` if unknown.
    pub rejected_writes: Option<u64>,
    /// How many watches are open on the frozen old primary. `None` if unknown.
    pub open_watches: Option<u64>,
    /// Why the leases cannot be observed or renewed.
    pub lease_error: Option<Message>,
    /// Why the guard's login could not freeze the old primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_error: Option<Message>,
    /// Why the promotion's records cannot be read.
    pub error: Option<Message>,
    /// Set if the promotion's records were deleted, and not by `remove`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_error: Option<Message>,
    /// A readable sentence on the old primary. `warnings` has a sentence for each problem.
    pub summary: Message,
    pub warnings: Vec<Message>,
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
    /// Only some keys have moved, and no client has changed those in the old primary since.
    ServesOtherKeys,
    /// The old primary was made a standby or wiped, or `remove` was run.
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
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "not checked",
            Self::Unreachable => "unreachable",
            Self::Frozen => "frozen",
            Self::Writable => "writable",
            Self::ServesOtherKeys => "serving other keys; the moved keys are unchanged there",
            Self::Released => "no longer guarded",
        }
    }
}

impl PromotionPage {
    pub fn stop_guarding(&mut self, state: OldPrimaryState) {
        *self = Self { old_primary: state, freezes: self.freezes, ..Self::default() };
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.old_primary != OldPrimaryState::Released && self.errors().next().is_some()
    }

    fn errors(&self) -> impl Iterator<Item = &Message> {
        [&self.error, &self.records_error, &self.lease_error, &self.login_error]
            .into_iter()
            .flatten()
    }

    pub(crate) fn summarize(&self) -> Message {
        let mut summary = Message::plain(self.old_primary.name());
        if self.old_primary == OldPrimaryState::Unreachable {
            if self.keeps_frozen && self.login_error.is_none() {
                summary.push(", and will be frozen if it returns");
            }
            summary.push(&self.detail_after_colon());
        } else if self.old_primary == OldPrimaryState::Frozen && self.leases_left_behind == 0 {
            summary.push(if self.awaits_renewals {
                "; clients may still be there: their leases are not yet due for renewal"
            } else {
                "; no lease renewals were seen there"
            });
        }
        if let Some(count) = self.open_watches.filter(|count| *count > 0) {
            summary.push(&format!("; open watches: {count}"));
        }
        summary
    }

    pub(crate) fn warn(&self) -> Vec<Message> {
        let mut warnings = Vec::new();
        if self.old_primary == OldPrimaryState::Writable {
            let remedy = if self.has_other_keys {
                "stop the clients that write the moved keys there"
            } else {
                "stop its members"
            };
            warnings.push(message![
                "SPLIT BRAIN: the old primary accepts writes",
                self.detail_after_colon(),
                hint = remedy
            ]);
        }
        if self.writability == Writability::UNVERIFIABLE {
            warnings.push(message![
                "POSSIBLE SPLIT BRAIN: a server is running at the old primary's endpoints, and \
                 cannot be guarded: ",
                self.detail.clone().unwrap_or_default(),
                hint = "stop it, or correct the --primary-* options"
            ]);
        }
        if self.freezes > 0 && self.old_primary != OldPrimaryState::Released {
            let times = pluralize(self.freezes, "time");
            warnings.push(message![
                "this instance found the old primary writable, and froze it ({times})",
                hint = "the dry run of a rejoin lists any writes"
            ]);
            warnings.extend((self.freezes > 1).then(|| {
                message![
                    "something keeps clearing the old primary's alarms, which lets clients write",
                    hint = "stop the job that does so, or set spec.paused: true for etcd-operator"
                ]
            }));
        }
        if let Some(count) = self.rejected_writes.filter(|count| *count > 0) {
            let writes = pluralize(count, "write");
            warnings.push(message![
                "clients still try to write to the old primary, which has just rejected {writes}",
                hint = "move those clients, or stop the old primary's members"
            ]);
        }
        if self.leases_left_behind > 0 {
            let leases = pluralize(self.leases_left_behind, "lease");
            warnings.push(message![
                "clients still renew {leases} on the old primary",
                hint = "move those clients, or stop the old primary's members"
            ]);
        }
        warnings.extend(self.leases.iter().map(|lease| self.describe_lease(lease)));
        let errors = self.errors();
        warnings.extend(errors.map(|error| message!["the guard is interrupted: ", error]));
        warnings
    }

    fn detail_after_colon(&self) -> Message {
        self.detail.as_ref().map_or_else(Message::default, |detail| message![": ", detail])
    }

    fn describe_lease(&self, lease: &LeaseLeftBehind) -> Message {
        let keys = if lease.keys.is_empty() { "no keys".to_owned() } else { lease.keys.join(", ") };
        let state = if !lease.has_expired {
            ""
        } else if self.writability.is_known() {
            "EXPIRED in the new primary, so its locks can have two owners: "
        } else {
            "ended in the new primary, so its locks can have two owners if the old primary is \
             still running: "
        };
        message!["lease ", lease.id, ": {state}{keys}"]
    }
}
