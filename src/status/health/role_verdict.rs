//! What the roles of both sites mean for the verdict. Pure.

use etcd_syncer_base::text::message;
use etcd_syncer_roles::{End, Roles, Survey};

use super::verdict::Finding;
use crate::facts::readings::Readings;
use crate::page::state::State;

/// The records of both sites outrank `own`, which is what this instance's direction shows.
pub(crate) fn finding_by_roles(readings: &Readings, own: State) -> Option<Finding> {
    let survey = readings.sites.as_ref()?;
    if let Some(end) = replaced_by_archive(readings) {
        let (old, new) = (&survey[end].name, &survey[end.other()].name);
        let why = message![
            "{old} accepts writes, but was replaced: the archive shows that {new} was promoted",
            hint = "stop the members of {old}, which no instance can freeze while {new} cannot be \
                    read, and move its clients",
            hint = "if {new} is permanently lost, see the runbook split-brain.md"
        ];
        return Some(State::SplitBrain.because(why.with_id("primary-replaced")));
    }
    let state = state_by_roles(survey, own, readings.promotion.is_some())?;
    let why = if state == State::SplitBrain {
        message!["both clusters accept writes, and ", survey.advice()]
    } else {
        survey.advice()
    };
    Some(state.because(why))
}

/// The site that is only presumed to be the primary, if the archive shows that the unreadable site
/// was promoted after this one was last chosen.
pub(crate) fn replaced_by_archive(readings: &Readings) -> Option<End> {
    let survey = readings.sites.as_ref().filter(|survey| survey.topology.is_pair())?;
    let replacement = readings.archive.as_ref()?.replacement?;
    let end = survey.end_of(replacement.replaced)?;
    let state = survey.state(end)?;
    let is_chosen_since =
        state.chosen_at.is_some_and(|chosen| chosen as f64 >= replacement.at.unix_seconds());
    let is_presumed = survey.roles() == Roles::Presumed(end) && !state.claims();
    (is_presumed && !is_chosen_since).then_some(end)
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
