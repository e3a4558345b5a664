//! Collects the facts for the verdict, and sets the fields of the status page that follow from it.
//! Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::checks::{Checks, Reach};
use super::json_schema::{LossPage, Page};
use super::phase_name::PhaseName;
use super::state::{State, Verdict};
use super::verdict::{Facts, Finding};
use crate::text::{Message, message};

/// How old a write can be that was missing in the standby while a passive instance read "in sync":
/// the tolerated silence and lag, plus the lifetime of the report.
const REPORT_AGE_MAX: Duration = Duration::from_secs(11);

impl Page {
    /// `own` is what this instance's replication shows.
    pub(super) fn derive_verdict(&mut self, own: Option<Finding>, checks: &Checks, now: Instant) {
        let traits = self.source.traits();
        let mut primary = checks.primary_reach();
        // A primary that rejects a login is running.
        if primary == Reach::Unchecked && self.primary_login_error.is_some() {
            primary = Reach::Serving;
        }
        let facts = Facts {
            phase: self.phase.clone(),
            own,
            reported: checks.others.state,
            primary,
            standby: checks.standby.reach.clone(),
            has_learner: traits.has_learner,
            can_fail_over: traits.has_revisions
                && !checks.is_standby_new
                && self.only_archive().is_none(),
        };
        let found = facts.decide();
        let state = found.as_ref().map_or(State::InSync, |it| it.state);
        self.not_in_sync = found.map(|it| it.why);
        if self.phase == PhaseName::Waiting {
            self.not_ready = self
                .not_ready
                .take()
                .or_else(|| why_cut_off(checks))
                .or_else(|| checks.standby.access_error.clone());
            if let Some(at) = checks.others.last_in_sync {
                let seconds = now.saturating_duration_since(at) + REPORT_AGE_MAX;
                self.loss = LossPage {
                    seconds: Some(seconds.as_secs_f64()),
                    ..LossPage::default()
                };
            }
        } else if state.is_without_primary()
            || matches!(state, State::StandbyFull | State::StandbyUnavailable)
        {
            self.not_ready = self.not_in_sync.clone();
        }
        let has_warnings = match &self.promotion {
            Some(promotion) => !promotion.warnings.is_empty(),
            None => {
                self.failover_risks = self.find_risks(state, checks, now);
                !self.failover_risks.is_empty()
            }
        };
        self.verdict = Verdict::new(state, has_warnings, self.archive.as_ref());
    }
}

/// Why a passive instance would not reach the primary either.
fn why_cut_off(checks: &Checks) -> Option<Message> {
    match (&checks.primary_peers, checks.primary_reach()) {
        (_, Reach::NoLeader) => Some(message!["the primary has no quorum"]),
        (Reach::Silent(errors), _) => Some(message![
            "no member of the primary responds at its peer URL: {errors}"
        ]),
        (_, Reach::Silent(errors)) => Some(message!["no member of the primary responds: {errors}"]),
        _ => None,
    }
}
