//! What the roles of both sites mean for the verdict. Pure.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::message;
use etcd_syncer_roles::{End, Roles, Survey};
use tokio::time::Instant;

use super::verdict::Finding;
use crate::facts::instance_facts::InstanceFacts;
use crate::facts::readings::Readings;
use crate::page::state::State;

/// The records of both sites outrank `own`, which is what this instance's direction shows.
pub(crate) fn finding_by_roles(readings: &Readings, own: State) -> Option<Finding> {
    let survey = readings.sites.as_ref()?;
    if let Some(ReplacedSite { end, is_frozen, .. }) = replaced_by_archive(readings) {
        let (old, new) = (&survey[end].name, &survey[end.other()].name);
        let (state, condition, remedy) = if is_frozen {
            (State::Promoted, "is frozen, because it", "move its clients")
        } else {
            (State::SplitBrain, "accepts writes, but", "stop its members, and move its clients")
        };
        let why = message![
            "{old} {condition} was replaced: the archive shows that {new} was promoted",
            hint = remedy,
            hint = "if {new} is permanently lost, see the runbook split-brain.md"
        ];
        return Some(state.because(why.with_id("primary-replaced")));
    }
    let state = state_by_roles(survey, own, readings.promotion.is_some())?;
    let why = if state == State::SplitBrain {
        message!["both clusters accept writes, and ", survey.advice()]
    } else {
        survey.advice()
    };
    Some(state.because(why))
}

/// A site that nothing but the archive shows to be replaced: the other site cannot be read, and
/// was promoted after this one was last chosen.
#[derive(Clone, Copy, Debug)]
pub struct ReplacedSite {
    pub end: End,
    pub by: ClusterId,
    pub is_frozen: bool,
}

impl ReplacedSite {
    pub fn of(facts: &InstanceFacts, now: Instant) -> Option<Self> {
        replaced_by_archive(&Readings::of(facts, now))
    }
}

pub(crate) fn replaced_by_archive(readings: &Readings) -> Option<ReplacedSite> {
    let survey = readings.sites.as_ref().filter(|survey| survey.topology.is_pair())?;
    let replacement = readings.archive.as_ref()?.replacement?;
    let end = survey.end_of(replacement.replaced)?;
    let state = survey.state(end)?;
    let is_chosen_since =
        state.chosen_at.is_some_and(|chosen| chosen as f64 >= replacement.at.unix_seconds());
    let is_alone = survey.state(end.other()).is_none();
    let is_replaced = is_alone && state.is_candidate() && state.guard.is_none() && !is_chosen_since;
    is_replaced.then_some(ReplacedSite { end, by: replacement.by, is_frozen: state.is_frozen() })
}

fn state_by_roles(survey: &Survey, own: State, has_promotion: bool) -> Option<State> {
    let roles = survey.roles();
    // The guard knows sooner, and knows that a rejoin unfreezes the old primary first.
    let is_guarded = has_promotion
        && (roles == Roles::Replaced(End::Target)
            || survey.topology.is_pair() && roles != Roles::Undecided);
    if own == State::Voter || !survey.topology.is_pair() && own != State::Promoted {
        None
    } else if own == State::SplitBrain || survey.has_split_brain() && !is_guarded {
        Some(State::SplitBrain)
    } else if !survey.topology.is_pair() {
        matches!(roles, Roles::Protected(End::Target) | Roles::Replaced(End::Source))
            .then_some(State::Promoted)
    } else if survey.unprotected().or(survey.stranded()).is_some() {
        Some(State::Promoted)
    } else if survey.is_unreadable() {
        Some(State::StandbyUnavailable)
    } else {
        (roles == Roles::Undecided).then_some(State::RolesUndecided)
    }
}
