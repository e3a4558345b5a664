//! Decides whether an instance is ready, whether its standby is in sync, and how large the lag is.
//! The status page, the probes, the metrics and the daemon all use this one result.
//!
//! 1. `source_facts` describes every source in the same terms; `learner_facts` does so for raft.
//! 2. `in_sync_rule` finds the first reason why this instance's own replication is not in sync.
//! 3. `verdict` weighs that reason against the checks of both clusters, and adds the next step.
//! 4. `role_verdict` overrides the result if the records of both sites contradict it.

mod failover_risks;
mod in_sync_limits;
mod in_sync_rule;
mod learner_facts;
mod loss_and_headroom;
mod other_writers;
pub(crate) mod role_verdict;
mod source_facts;
pub(crate) mod sync_log;
mod sync_summary;
#[cfg(test)]
mod tests;
pub(crate) mod verdict;

use tokio::time::Instant;

pub use self::learner_facts::COMMIT_INDEX_KNOWN_AFTER;
use etcd_syncer_base::text::{Message, message};

use self::in_sync_rule::Replication;
use self::source_facts::SourceFacts;
use super::facts::checks::{Checks, Reach};
use super::facts::instance_facts::InstanceFacts;
use super::facts::readings::Readings;
use super::health::role_verdict::finding_by_roles;
use super::health::verdict::{Facts, Finding};
use super::page::json_schema::LagPage;
use super::page::state::State;

#[derive(Debug)]
pub struct Health {
    /// Why the standby is not in sync, in the direction in which this instance replicates.
    pub(super) by_replication: Option<Finding>,
    /// What the records of both sites show, which outranks `by_replication`.
    pub(super) by_roles: Option<Finding>,
    pub(super) not_ready: Option<Message>,
    pub(super) lag: LagPage,
    /// While replication is in sync, the time up to which the standby has the primary's writes. A
    /// heartbeat alone does not show that, because its commit index is capped at the learner's.
    pub current_until: Option<Instant>,
}

impl Health {
    pub fn of(facts: &InstanceFacts, now: Instant) -> Self {
        Self::decide(&Readings::of(facts, now))
    }

    pub fn is_in_sync(&self) -> bool {
        self.finding().is_none()
    }

    /// True if the instance replicates, could take over, or is promoted.
    pub fn is_ready(&self) -> bool {
        self.not_ready.is_none()
    }

    pub(super) fn finding(&self) -> Option<&Finding> {
        self.by_roles.as_ref().or(self.by_replication.as_ref())
    }

    pub(super) fn decide(readings: &Readings) -> Self {
        let source = if readings.traits.has_learner {
            SourceFacts::of_learner(readings)
        } else {
            SourceFacts::of_client(readings)
        };
        let own = Replication::of(readings, &source);
        let behind_since = source.behind.and_then(|behind| readings.now.checked_sub(behind));
        let current_until =
            behind_since.or(readings.last_heard).filter(|_| own.not_in_sync.is_none());
        let finding = Facts::of(readings, own.not_in_sync).decide();
        let state = State::of(finding.as_ref());
        let is_outage = state.is_without_primary()
            || matches!(state, State::StandbyFull | State::StandbyUnavailable);
        let not_ready = if readings.phase.is_passive() {
            why_no_takeover(readings)
        } else if is_outage {
            finding.clone().map(|finding| finding.why)
        } else {
            own.not_ready
        };
        Self {
            by_replication: finding,
            by_roles: finding_by_roles(readings, state),
            not_ready,
            lag: own.lag,
            current_until,
        }
    }
}

/// Why a passive instance could not take over from the active one.
fn why_no_takeover(readings: &Readings) -> Option<Message> {
    readings
        .takeover_blocker
        .clone()
        .or_else(|| readings.checks.scope_error.clone())
        .or_else(|| why_cut_off(&readings.checks))
        .or_else(|| readings.checks.standby.access_error.clone())
}

/// Why a passive instance would not reach the primary either.
fn why_cut_off(checks: &Checks) -> Option<Message> {
    match (&checks.primary_peers, checks.primary_reach()) {
        (_, Reach::NoLeader) => Some(message!["the primary has no quorum"]),
        (Reach::Silent(errors), _) => {
            Some(message!["no member of the primary responds at its peer URL: ", errors])
        }
        (_, Reach::Silent(errors)) => Some(message!["no member of the primary responds: ", errors]),
        _ => None,
    }
}
