//! Decides the state of the stream, with its reason and the next step. The text, the web page, the
//! probes and the metrics all show this result. Pure.

use super::checks::Reach;
use super::phase_name::PhaseName;
use super::state::State;
use crate::client::Failure;
use crate::text::{Command, Message, ToMessage as _, message};

const CHECK_STANDBY: &str =
    "check that the standby is running and reachable at --standby-endpoints";

/// Why the standby is not in sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) state: State,
    pub(super) why: Message,
}

impl State {
    pub(super) fn because(self, why: Message) -> Finding {
        Finding { state: self, why }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) phase: PhaseName,
    /// What this instance's own replication shows; `None` if that is in sync.
    pub(super) own: Option<Finding>,
    /// The state that the active instance reports.
    pub(super) reported: Option<State>,
    pub(super) primary: Reach,
    pub(super) standby: Reach,
    pub(super) has_learner: bool,
    /// False for a source without failover, and for a standby without a checkpoint.
    pub(super) can_fail_over: bool,
}

impl Facts {
    /// `None` if the standby is in sync.
    pub(super) fn decide(&self) -> Option<Finding> {
        use State::{Halted, Promoted, Promoting, SplitBrain, Voter};
        let found = match self.reported.filter(|_| self.is_passive()) {
            Some(state) => (state != State::InSync).then(|| of_active_instance(state)),
            None => self.own.clone(),
        };
        let state = found.as_ref().map_or(State::InSync, |it| it.state);
        if matches!(state, Halted | Voter | Promoting | Promoted | SplitBrain) {
            return found;
        }
        // A failover needs the standby, so its problems come before the primary's.
        self.of_standby().or_else(|| Some(self.of_primary(found?)))
    }

    fn is_passive(&self) -> bool {
        self.phase == PhaseName::Waiting
    }

    fn of_standby(&self) -> Option<Finding> {
        let cause = match &self.standby {
            Reach::Unchecked | Reach::Serving => return None,
            Reach::Full => {
                let full = Failure::NoSpace("alarm NOSPACE".to_owned());
                return Some(State::StandbyFull.because(full.to_message()));
            }
            Reach::NoLeader => message!["the standby has no leader"].with_id("request-not-applied"),
            Reach::Silent(errors) | Reach::Rejecting(errors) => {
                message!["no response from the standby: {errors}"].with_id("no-response")
            }
        };
        Some(State::StandbyUnavailable.because(message![cause, "; hint: {CHECK_STANDBY}"]))
    }

    /// Explains a missing connection by the primary's response, and adds the next step.
    fn of_primary(&self, Finding { state, why }: Finding) -> Finding {
        use State::{Disconnected, PrimaryUnreachable, PrimaryWithoutQuorum};
        let is_lost = matches!(state, PrimaryUnreachable | Disconnected);
        let waits = matches!(state, State::Starting | State::Installing)
            && self.phase != PhaseName::Contacting;
        let (state, why) = match (&self.primary, state) {
            (Reach::Rejecting(errors), _)
                if is_lost || state == State::Unknown || waits && !self.is_passive() =>
            {
                let why = message!["the primary is running, but connecting fails: {errors}"];
                return Disconnected.because(why.with_id("primary-certificate-error"));
            }
            // The active instance has compared its own connections.
            _ if self.is_passive() && state != State::Unknown => (state, why),
            (Reach::Silent(errors), State::Unknown) => {
                let why = message!["no member of the primary responds: {errors}"];
                (PrimaryUnreachable, why.with_id("primary-unreachable"))
            }
            (Reach::NoLeader, State::Unknown) => {
                let why = message!["no contact with the primary's leader"];
                (PrimaryWithoutQuorum, why.with_id("no-leader-contact"))
            }
            (Reach::Silent(_), _) if is_lost || waits => (PrimaryUnreachable, why),
            (Reach::NoLeader, _) if is_lost || waits => (PrimaryWithoutQuorum, why),
            (Reach::Serving, PrimaryUnreachable) if self.has_learner => (
                Disconnected,
                why.with_id("no-leader-contact-primary-responds"),
            ),
            (Reach::Serving, PrimaryUnreachable) => (Disconnected, why),
            _ => (state, why),
        };
        state.because(self.with_next_step(state, why))
    }

    fn with_next_step(&self, state: State, mut why: Message) -> Message {
        // The primary is running, so a failover would cause a split brain.
        if state == State::Disconnected && self.has_learner {
            return message![
                why,
                ", although the primary responds at --primary-endpoints; hint: check the \
                 connection to its peer URLs"
            ];
        }
        let mut condition = "if the primary is lost";
        if state == State::PrimaryWithoutQuorum {
            why = why.with_detail("; the primary has no quorum");
            condition = "restore the quorum; if the other members are lost";
        }
        let promote = Command::syncer("promote --fence-primary");
        match state.is_without_primary() && self.can_fail_over {
            true => message![why, "; hint: {condition}, fail over with ", promote],
            false => why,
        }
    }
}

/// A passive instance learns only the state, not its details.
fn of_active_instance(state: State) -> Finding {
    let why = match state.is_without_primary() || state == State::Disconnected {
        true => message!["the active instance has no contact with the primary"],
        false => message![
            "the active instance reports: ",
            state.headline().to_lowercase(),
            "; hint: its status has the details"
        ],
    };
    state.because(why.with_id("reported-by-active-instance"))
}

#[cfg(test)]
mod tests {
    use itertools::iproduct;

    use super::*;

    fn reaches() -> [Reach; 5] {
        let silent = Reach::Silent("refused".to_owned());
        use Reach::{Full, NoLeader, Serving, Unchecked};
        [Unchecked, Serving, NoLeader, Full, silent]
    }

    /// Every situation of an active instance.
    fn active() -> impl Iterator<Item = Facts> {
        use State::{Disconnected, Installing, PrimaryUnreachable, Starting};
        let streaming = State::REPORTED.map(|state| (PhaseName::Streaming, state));
        let others = [
            (PhaseName::Joining, Starting),
            (PhaseName::Contacting, Starting),
            (PhaseName::Installing, Installing),
            (PhaseName::Installing, PrimaryUnreachable),
            (PhaseName::Installing, Disconnected),
        ];
        let own = streaming.into_iter().chain(others);
        // The last is decided here, and a full primary counts as serving.
        let own = own.filter(|it| it.1 != State::PrimaryWithoutQuorum);
        let primary = reaches().into_iter().filter(|it| *it != Reach::Full);
        let both = [false, true];
        iproduct!(own, primary, reaches(), both, both).map(
            |((phase, state), primary, standby, has_learner, can_fail_over)| Facts {
                phase,
                own: (state != State::InSync).then(|| state.because("the cause".into())),
                reported: None,
                primary,
                standby,
                has_learner,
                can_fail_over,
            },
        )
    }

    fn passive(beside: &Facts, reported: Option<State>) -> Facts {
        Facts {
            phase: PhaseName::Waiting,
            own: Some(State::Unknown.because("the lock is held".into())),
            reported,
            ..beside.clone()
        }
    }

    /// The state, and the suggested commands.
    fn outcome(facts: &Facts) -> (State, Vec<String>) {
        facts.decide().map_or((State::InSync, Vec::new()), |it| {
            let commands = it.why.commands().map(ToString::to_string);
            (it.state, commands.collect())
        })
    }

    #[test]
    fn both_instances_report_the_same_state_and_commands() {
        for active in active() {
            let expected = outcome(&active);
            assert!(State::REPORTED.contains(&expected.0), "{active:?}");
            let passive = passive(&active, Some(expected.0));
            assert_eq!(outcome(&passive), expected, "{active:?}");
        }
    }

    #[test]
    fn in_sync_needs_evidence_and_a_working_standby() {
        for active in active() {
            let works = matches!(active.standby, Reach::Unchecked | Reach::Serving);
            assert_eq!(active.decide().is_none(), active.own.is_none() && works);
            assert!(passive(&active, None).decide().is_some(), "{active:?}");
            let told = passive(&active, Some(State::InSync));
            assert_eq!(told.decide().is_none(), works, "{active:?}");
        }
    }

    #[test]
    fn a_failover_is_suggested_exactly_if_the_primary_seems_lost_and_the_standby_can_serve() {
        for facts in active().flat_map(|it| [passive(&it, None), it]) {
            let (state, commands) = outcome(&facts);
            let is_suggested = commands == ["etcd-syncer promote --fence-primary"];
            let is_due = state.is_without_primary() && facts.can_fail_over;
            assert_eq!(is_suggested, is_due, "{facts:?}");
            if state.is_without_primary() {
                assert_ne!(facts.primary, Reach::Serving, "{facts:?}");
                assert!(matches!(facts.standby, Reach::Unchecked | Reach::Serving));
            }
        }
    }

    #[test]
    fn a_passive_instance_without_a_report_relies_on_its_own_checks() {
        for active in active() {
            let expected = match (&active.standby, &active.primary) {
                (Reach::Full, _) => State::StandbyFull,
                (Reach::NoLeader | Reach::Silent(_), _) => State::StandbyUnavailable,
                (_, Reach::Silent(_)) => State::PrimaryUnreachable,
                (_, Reach::NoLeader) => State::PrimaryWithoutQuorum,
                _ => State::Unknown,
            };
            assert_eq!(outcome(&passive(&active, None)).0, expected);
        }
    }
}
