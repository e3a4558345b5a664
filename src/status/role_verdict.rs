//! What the roles of both sites mean for the verdict. Pure.

use super::json_schema::Page;
use super::sites::SitePage;
use super::state::{State, Verdict};
use crate::roles::{End, Roles, Survey};
use crate::text::message;

impl Page {
    /// The records of both sites outrank what this instance's own direction shows.
    pub(super) fn add_roles(&mut self, survey: &Survey) {
        if survey.has_names {
            self.sites = SitePage::both(survey);
        }
        let Some(state) = self.state_by_roles(survey) else {
            return;
        };
        let has_warnings = self
            .promotion
            .as_ref()
            .is_some_and(|guard| !guard.warnings.is_empty());
        self.verdict = Verdict::new(state, has_warnings, None);
        if state == State::Promoted && matches!(survey.roles(), Roles::Protected(_)) {
            "Not replicated by this instance".clone_into(&mut self.verdict.headline);
        }
        self.not_in_sync = Some(match state == State::SplitBrain {
            true => message!["both clusters accept writes, and ", survey.advice()],
            false => survey.advice(),
        });
    }

    fn state_by_roles(&self, survey: &Survey) -> Option<State> {
        let own = self.verdict.state;
        let roles = survey.roles();
        // The guard knows sooner, and knows that a rejoin unfreezes the old primary first.
        let is_guarded = self.promotion.is_some()
            && (roles == Roles::Replaced(End::Target)
                || survey.has_names && roles != Roles::Undecided);
        if own == State::Voter || !survey.has_names && own != State::Promoted {
            None
        } else if own == State::SplitBrain || survey.has_split_brain() && !is_guarded {
            Some(State::SplitBrain)
        } else if !survey.has_names {
            matches!(
                roles,
                Roles::Protected(End::Target) | Roles::Replaced(End::Source)
            )
            .then_some(State::Promoted)
        } else if survey.unprotected().or(survey.stranded()).is_some() {
            Some(State::Promoted)
        } else {
            (roles == Roles::Undecided).then_some(State::RolesUndecided)
        }
    }
}
