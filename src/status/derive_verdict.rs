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
        let is_emptied = checks.is_primary_emptied && traits.has_learner;
        if is_emptied && matches!(state, State::Disconnected | State::Starting) {
            let has_archive = self.archive.is_some();
            let why = self.not_in_sync.take();
            self.not_in_sync =
                why.map(|why| with_recovery_first(&why, facts.can_fail_over, has_archive));
        }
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

/// Attaching to an emptied primary would only replicate the loss.
fn with_recovery_first(why: &Message, can_fail_over: bool, has_archive: bool) -> Message {
    let recovery = match (can_fail_over, has_archive) {
        (true, _) => "fail over to the standby (runbook promote.md)",
        (false, true) => "restore it from the archive (runbook restore.md)",
        (false, false) => return why.clone(),
    };
    message![
        "the primary seems to have lost its data: its log is shorter than the one that was \
         received; hint: if so, {recovery} before anything else; hint: otherwise, note that ",
        why.clone()
    ]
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
