//! The section of the status page on both sites, and what their roles mean for the verdict. Pure.

use serde::{Deserialize, Serialize};

use super::json_schema::Page;
use super::state::{State, Verdict};
use crate::roles::{Contents, End, Roles, Survey};
use crate::text::{Message, message};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SitePage {
    pub name: String,
    pub role: String,
    pub state: String,
    pub revision: Option<i64>,
    /// Why the site cannot be read.
    pub error: Option<Message>,
}

impl SitePage {
    /// The primary comes first.
    #[must_use]
    pub fn both(survey: &Survey) -> Vec<Self> {
        let first = survey.roles().primary().unwrap_or(End::Source);
        vec![Self::of(survey, first), Self::of(survey, first.other())]
    }

    fn of(survey: &Survey, end: End) -> Self {
        let site = &survey[end];
        let role = match survey.roles() {
            Roles::Undecided => "undecided",
            roles if roles.primary() == Some(end) => "primary",
            Roles::Rejoining(_) => "rejoining",
            _ if survey.unprotected().is_some() => "replaced",
            Roles::Presumed(_) if site.reading.is_err() => "unknown",
            Roles::Protected(_) | Roles::Moving(_) | Roles::Presumed(_) | Roles::Replaced(_) => {
                "standby"
            }
        };
        let state = match &site.reading {
            Err(unreadable) if unreadable.is_refused => "access_denied",
            Err(_) => "unreachable",
            Ok(state) if state.is_frozen() => "frozen",
            Ok(state) => match state.contents {
                Contents::Empty => "empty",
                Contents::Checkpoint => "has_checkpoint",
                Contents::Promoting => "being_promoted",
                Contents::Data | Contents::Promoted => "accepts_writes",
            },
        };
        Self {
            name: site.name.clone(),
            role: role.to_owned(),
            state: state.to_owned(),
            revision: survey.state(end).map(|state| state.revision),
            error: site.reading.clone().err().map(|unreadable| unreadable.why),
        }
    }
}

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
        } else if survey.unprotected().is_some() {
            Some(State::Promoted)
        } else {
            (roles == Roles::Undecided).then_some(State::RolesUndecided)
        }
    }
}
