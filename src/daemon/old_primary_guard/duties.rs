//! What the guard's tasks tell each other about the old primary and the promotion's records. Pure.

use etcd_syncer_model::pipeline::freeze::GuardPolicy;

/// The latest observed state of the old primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldPrimaryFinding {
    Pending,
    Unreachable,
    Frozen,
    Writable,
    /// The old primary accepts writes to other keys, and the moved ones are unchanged.
    ServesOtherKeys,
    /// A server is running, and its state cannot be determined.
    Unverifiable,
    /// The old primary was wiped, or is now a standby.
    Reused,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GuardDuties {
    /// `None` once the old primary is no longer to be guarded.
    pub(super) policy: Option<GuardPolicy>,
    pub(super) finding: OldPrimaryFinding,
    /// `promote` or `switch` is running.
    pub(super) has_command: bool,
    /// A client has deleted the promotion's records, so an operator must decide about the guard.
    pub(super) are_records_lost: bool,
}

impl GuardDuties {
    pub(super) fn new(policy: Option<GuardPolicy>) -> Self {
        Self {
            policy,
            finding: OldPrimaryFinding::Pending,
            has_command: true,
            are_records_lost: false,
        }
    }
}
