//! Decides when an instance may exit after a promotion, given the state of the old primary and its
//! leases. Pure.

use std::time::Duration;

use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use tokio::time::Instant;

/// A frozen primary without clients counts as stopped after an outage of this length. An election
/// is shorter.
const STOPPED_AFTER: Duration = Duration::from_secs(5);

/// The latest observed state of the old primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldPrimaryFinding {
    Pending,
    Unreachable {
        since: Instant,
    },
    /// `can_unfreeze`: routine work can end the freeze, as clearing NOSPACE does up to etcd 3.5.
    Frozen {
        can_unfreeze: bool,
    },
    Writable,
    /// A server is running, and its state cannot be determined.
    Unverifiable,
    /// The old primary was wiped, or is now a standby.
    Reused,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GuardDuties {
    /// `None` once the old primary is no longer to be guarded.
    pub(super) policy: Option<GuardPolicy>,
    finding: OldPrimaryFinding,
    was_frozen: bool,
    has_endpoints: bool,
    /// Clients renew leases on the old primary, or it is too early to tell.
    pub(super) has_leases: bool,
    /// `promote` or `switch` is running.
    pub(super) has_command: bool,
    /// A client has deleted the promotion's records, so an operator must decide about the guard.
    pub(super) are_records_lost: bool,
}

impl GuardDuties {
    /// `was_frozen` is true after a switchover and false after a failover.
    pub(super) fn new(was_frozen: bool, policy: Option<GuardPolicy>, has_endpoints: bool) -> Self {
        Self {
            policy,
            finding: OldPrimaryFinding::Pending,
            was_frozen,
            has_endpoints,
            has_leases: true,
            has_command: true,
            are_records_lost: false,
        }
    }

    pub(super) fn finding(&self) -> OldPrimaryFinding {
        self.finding
    }

    pub(super) fn record(&mut self, finding: OldPrimaryFinding) {
        self.was_frozen |= matches!(finding, OldPrimaryFinding::Frozen { .. });
        if !matches!(
            (self.finding, finding),
            (OldPrimaryFinding::Unreachable { .. }, OldPrimaryFinding::Unreachable { .. })
        ) {
            self.finding = finding;
        }
    }

    pub(super) fn is_released(&self) -> bool {
        self.policy.is_none() || self.finding == OldPrimaryFinding::Reused
    }

    pub(super) fn are_done(&self, now: Instant) -> bool {
        let Some(policy) = self.policy.filter(|_| self.has_endpoints) else {
            return true;
        };
        let freezes = policy == GuardPolicy::Freeze;
        match self.finding {
            OldPrimaryFinding::Pending | OldPrimaryFinding::Unverifiable => false,
            OldPrimaryFinding::Reused => true,
            _ if self.are_records_lost => false,
            OldPrimaryFinding::Unreachable { since } if self.was_frozen => {
                !self.has_leases && now.saturating_duration_since(since) >= STOPPED_AFTER
            }
            // After a failover, the old primary may come back at any time and accept writes.
            OldPrimaryFinding::Unreachable { .. } => !(self.has_leases || freezes),
            OldPrimaryFinding::Frozen { can_unfreeze } => {
                !(self.has_leases || freezes && can_unfreeze)
            }
            OldPrimaryFinding::Writable => !(self.has_leases || freezes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::OldPrimaryFinding::{Reused, Unverifiable, Writable};
    use super::*;

    #[test]
    fn an_instance_stays_while_the_old_primary_can_mislead_clients() {
        let now = Instant::now();
        let lost = OldPrimaryFinding::Unreachable { since: now };
        let later = now + STOPPED_AFTER;
        let frozen = |can_unfreeze| OldPrimaryFinding::Frozen { can_unfreeze };
        let alert = Some(GuardPolicy::Alert);
        let freeze = Some(GuardPolicy::Freeze);
        for (is_planned, policy, findings, has_leases, at, is_over) in [
            (true, freeze, &[][..], false, later, false),
            (true, freeze, &[frozen(false)], false, now, true),
            (true, freeze, &[frozen(false)], true, later, false),
            (true, freeze, &[frozen(true)], false, later, false),
            (true, freeze, &[frozen(true), lost], false, now, false),
            (true, freeze, &[frozen(true), lost], true, later, false),
            (true, freeze, &[frozen(true), lost], false, later, true),
            (false, alert, &[Unverifiable], false, later, false),
            (true, freeze, &[Writable], false, later, false),
            (true, freeze, &[Reused], true, now, true),
            (true, None, &[frozen(true)], true, now, true),
            (false, alert, &[lost], true, now, false),
            (false, alert, &[lost], false, now, true),
            (false, alert, &[Writable], false, now, true),
            (false, alert, &[Writable], true, now, false),
            (false, freeze, &[lost], false, later, false),
            (false, freeze, &[lost, frozen(true), lost], false, later, true),
        ] {
            let mut duties = GuardDuties::new(is_planned, policy, true);
            findings.iter().for_each(|finding| duties.record(*finding));
            duties.has_leases = has_leases;
            assert_eq!(duties.are_done(at), is_over, "{duties:?}");
        }
        assert!(GuardDuties::new(true, freeze, false).are_done(now));
    }

    #[test]
    fn an_outage_is_timed_from_its_first_observation() {
        let now = Instant::now();
        let mut duties = GuardDuties::new(true, Some(GuardPolicy::Freeze), true);
        duties.has_leases = false;
        for since in [now, now + STOPPED_AFTER] {
            duties.record(OldPrimaryFinding::Unreachable { since });
        }
        assert!(duties.are_done(now + STOPPED_AFTER));
    }
}
