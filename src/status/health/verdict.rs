//! Weighs what an instance's own replication shows against its checks of both clusters. The result
//! is the state of the stream, with its reason and the next step. Pure.

use std::time::Duration;

use etcd_syncer_base::text::{Command, Escape as _, Message, ToMessage as _, message};
use etcd_syncer_net::client::Failure;
use itertools::Itertools as _;

use crate::facts::checks::Reach;
use crate::facts::readings::Readings;
use crate::page::members::members;
use crate::page::phase::PhaseName;
use crate::page::state::State;

/// The identifier of the reason for which an instance waits while the primary has no learner.
pub const LEARNER_NOT_ADDED: &str = "learner-not-added";

/// The time that a learner may need for its first connection to a member.
const CONNECTED_WITHIN: Duration = Duration::from_secs(5);

const CHECK_STANDBY: &str =
    "check that the standby is running and reachable at --standby-endpoints";

/// Why the standby is not in sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) state: State,
    pub(crate) why: Message,
}

impl State {
    pub(crate) fn of(finding: Option<&Finding>) -> Self {
        finding.map_or(Self::InSync, |finding| finding.state)
    }

    pub(crate) fn because(self, why: Message) -> Finding {
        Finding { state: self, why }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub(crate) phase: PhaseName,
    /// What this instance's own replication shows; `None` if that is in sync.
    pub(crate) own: Option<Finding>,
    /// The state that the active instance reports.
    pub(crate) reported: Option<State>,
    pub(crate) primary: Reach,
    pub(crate) standby: Reach,
    pub(crate) has_learner: bool,
    /// False for a source without failover, and for a standby without a checkpoint.
    pub(crate) can_fail_over: bool,
    pub(crate) has_archive: bool,
    /// The primary's log is shorter than the one that the learner has received.
    pub(crate) is_primary_emptied: bool,
    /// The peer URLs that the voters advertise, if the learner cannot connect to any of them.
    pub(crate) unreached_peer_urls: Option<String>,
}

impl Facts {
    pub(crate) fn of(readings: &Readings, own: Option<Finding>) -> Self {
        let Readings { checks, traits, .. } = readings;
        let mut primary = checks.primary_reach();
        // A primary that rejects a login is running.
        if primary == Reach::Unchecked && readings.primary_login_error.is_some() {
            primary = Reach::Serving;
        }
        Self {
            phase: readings.phase.name(),
            own,
            reported: checks.others.state,
            primary,
            standby: checks.standby.reach.clone(),
            has_learner: traits.has_learner,
            can_fail_over: traits.has_revisions
                && !checks.is_standby_new
                && readings.only_archive().is_none(),
            has_archive: readings.archive.is_some(),
            is_primary_emptied: checks.is_primary_emptied && traits.has_learner,
            unreached_peer_urls: unreached_peer_urls(readings),
        }
    }

    /// `None` if the standby is in sync.
    pub(crate) fn decide(&self) -> Option<Finding> {
        use State::{Halted, Promoted, Promoting, SplitBrain, Voter};
        let found = match self.reported.filter(|_| self.is_passive()) {
            Some(state) => (state != State::InSync).then(|| of_active_instance(state)),
            None => self.own.clone(),
        };
        let state = State::of(found.as_ref());
        if matches!(state, Halted | Voter | Promoting | Promoted | SplitBrain) {
            return found;
        }
        // A failover needs the standby, so its problems come before the primary's.
        let mut finding = self.of_standby().or_else(|| Some(self.of_primary(found?)))?;
        if self.is_primary_emptied && matches!(finding.state, State::Disconnected | State::Starting)
        {
            finding.why = self.with_recovery_first(finding.why);
        } else if finding.state == State::Starting && finding.why.id() == Some(LEARNER_NOT_ADDED) {
            finding.state = State::Detached;
        }
        Some(finding)
    }

    /// Attaching to an emptied primary would only replicate the loss.
    fn with_recovery_first(&self, why: Message) -> Message {
        let recovery = if self.can_fail_over {
            "fail over to the standby (runbook promote.md)"
        } else if self.has_archive {
            "restore it from the archive (runbook restore.md)"
        } else {
            return why;
        };
        message![
            "the primary seems to have lost its data: its log is shorter than the one that was \
             received",
            hint = "if so, {recovery} before anything else",
            hint = "otherwise, note that ",
            why
        ]
    }

    fn is_passive(&self) -> bool {
        self.phase == PhaseName::Waiting
    }

    fn of_standby(&self) -> Option<Finding> {
        let cause = match &self.standby {
            Reach::Unchecked | Reach::Serving => return None,
            Reach::Full => {
                let full = Failure::NoSpace("alarm NOSPACE".into());
                return Some(State::StandbyFull.because(full.to_message()));
            }
            Reach::NoLeader => message!["the standby has no leader"].with_id("request-not-applied"),
            Reach::Silent(errors) | Reach::Rejecting(errors) => {
                message!["no response from the standby: ", errors].with_id("no-response")
            }
        };
        let mut why = message![cause, hint = "{CHECK_STANDBY}"];
        if self.has_archive && matches!(self.primary, Reach::Silent(_)) {
            why = why.with_hint(
                "the primary does not respond either; if both are lost, restore a cluster from the \
                 archive (runbook restore.md)",
            );
        }
        Some(State::StandbyUnavailable.because(why))
    }

    /// Explains a missing connection by the primary's response, and adds the next step.
    fn of_primary(&self, Finding { state, why }: Finding) -> Finding {
        use State::{Disconnected, PrimaryUnreachable, PrimaryWithoutQuorum};
        let is_lost = matches!(state, PrimaryUnreachable | Disconnected);
        let waits = matches!(state, State::Starting | State::Installing)
            && self.phase != PhaseName::Contacting;
        let finding = match (&self.primary, state) {
            (Reach::Rejecting(errors), _)
                if is_lost || state == State::Unknown || waits && !self.is_passive() =>
            {
                let why = message!["the primary is running, but connecting fails: ", errors];
                return Disconnected.because(why.with_id("primary-certificate-error"));
            }
            // The active instance has compared its own connections.
            _ if self.is_passive() && state != State::Unknown => state.because(why),
            (Reach::Silent(errors), State::Unknown) => {
                let why = message!["no member of the primary responds: ", errors];
                PrimaryUnreachable.because(why.with_id("primary-unreachable"))
            }
            (Reach::NoLeader, State::Unknown) => {
                let why = message!["no contact with the primary's leader"];
                PrimaryWithoutQuorum.because(why.with_id("no-leader-contact"))
            }
            (Reach::Silent(_), _) if is_lost || waits => PrimaryUnreachable.because(why),
            (Reach::NoLeader, _) if is_lost || waits => PrimaryWithoutQuorum.because(why),
            (Reach::Serving, State::Starting) if self.unreached_peer_urls.is_some() => {
                Disconnected.because(why.with_id("no-leader-contact-primary-responds"))
            }
            (Reach::Serving, PrimaryUnreachable) if self.has_learner => {
                Disconnected.because(why.with_id("no-leader-contact-primary-responds"))
            }
            (Reach::Serving, PrimaryUnreachable) => Disconnected.because(why),
            _ => state.because(why),
        };
        finding.state.because(self.with_next_step(finding.state, finding.why))
    }

    fn with_next_step(&self, state: State, mut why: Message) -> Message {
        // The primary is running, so a failover would cause a split brain.
        if state == State::Disconnected && self.has_learner {
            why = message![why, ", although the primary responds at --primary-endpoints"];
            let Some(urls) = &self.unreached_peer_urls else {
                return why.with_hint("check the connection to its peer URLs");
            };
            return message![
                why,
                hint = "check the connection to its peer URLs: a learner can use only those that \
                        the members advertise, and none of them responds ({urls})",
                hint = "if the primary is reachable only at other addresses, set --source watch, \
                        which needs only --primary-endpoints"
            ];
        }
        let mut condition = "if the primary is lost";
        if state == State::PrimaryWithoutQuorum {
            why = why.with_detail("; the primary has no quorum");
            condition = "restore the quorum; if the other members are lost";
        }
        let promote = Command::syncer("promote");
        if state.is_without_primary() && self.can_fail_over {
            message![why, hint = "{condition}, fail over with ", promote]
        } else if state.is_without_primary() && self.has_archive {
            // An instance that has never reached the primary may only have a wrong address.
            if state == State::PrimaryUnreachable && self.phase == PhaseName::Joining {
                why = why.with_hint("first check that etcd listens at --primary-endpoints");
            }
            message![
                why,
                hint = "{condition}, restore the cluster from the archive (runbook restore.md)"
            ]
        } else {
            why
        }
    }
}

fn unreached_peer_urls(readings: &Readings) -> Option<String> {
    let joined = readings.joined.as_ref()?;
    let mut voters = members(&joined.transport, joined.member, None);
    voters.retain(|member| !member.is_learner);
    let is_unreached = readings.age(joined.since) > CONNECTED_WITHIN
        && !voters.is_empty()
        && voters.iter().all(|voter| !voter.is_reached);
    let mut urls = voters.iter().flat_map(|voter| &voter.peer_urls);
    is_unreached.then(|| urls.join(",").escaped())
}

/// A passive instance learns only the state, not its details.
fn of_active_instance(state: State) -> Finding {
    let why = if state.is_without_primary() || state == State::Disconnected {
        message!["the active instance has no contact with the primary"]
    } else {
        message![
            "the active instance reports: ",
            state.headline().to_lowercase(),
            hint = "its status has the details"
        ]
    };
    state.because(why.with_id("reported-by-active-instance"))
}

#[cfg(test)]
mod tests {
    use itertools::iproduct;

    use super::*;

    fn reaches() -> [Reach; 5] {
        let silent = Reach::Silent("refused".into());
        use Reach::{Full, NoLeader, Serving, Unchecked};
        [Unchecked, Serving, NoLeader, Full, silent]
    }

    /// Every situation of an active instance.
    fn active() -> impl Iterator<Item = Facts> {
        use State::{Disconnected, Installing, PrimaryUnreachable, Starting};
        let streaming = State::reported().map(|state| (PhaseName::Streaming, state));
        let others = [
            (PhaseName::Joining, Starting),
            (PhaseName::Contacting, Starting),
            (PhaseName::Installing, Installing),
            (PhaseName::Installing, PrimaryUnreachable),
            (PhaseName::Installing, Disconnected),
        ];
        let own = streaming.into_iter().chain(others);
        // Only `decide` finds a lost quorum, and a full primary counts as serving.
        let own = own.filter(|(_, state)| *state != State::PrimaryWithoutQuorum);
        let primary = reaches().into_iter().filter(|reach| *reach != Reach::Full);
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
                has_archive: false,
                is_primary_emptied: false,
                unreached_peer_urls: None,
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
        facts.decide().map_or((State::InSync, Vec::new()), |finding| {
            let commands = finding.why.commands().map(ToString::to_string);
            (finding.state, commands.collect())
        })
    }

    #[test]
    fn both_instances_report_the_same_state_and_commands() {
        for active in active() {
            let expected = outcome(&active);
            assert!(State::reported().any(|state| state == expected.0), "{active:?}");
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
            let informed = passive(&active, Some(State::InSync));
            assert_eq!(informed.decide().is_none(), works, "{active:?}");
        }
    }

    #[test]
    fn a_failover_is_suggested_exactly_if_the_primary_seems_lost_and_the_standby_can_serve() {
        for facts in active().flat_map(|facts| [passive(&facts, None), facts]) {
            let (state, commands) = outcome(&facts);
            let is_suggested = commands == ["etcd-syncer promote"];
            let is_due = state.is_without_primary() && facts.can_fail_over;
            assert_eq!(is_suggested, is_due, "{facts:?}");
            if state.is_without_primary() {
                assert_ne!(facts.primary, Reach::Serving, "{facts:?}");
                assert!(matches!(facts.standby, Reach::Unchecked | Reach::Serving));
            }
        }
    }

    #[test]
    fn an_unavailable_standby_leads_to_the_archive_only_if_the_primary_is_silent_too() {
        for (facts, has_archive) in iproduct!(active(), [false, true]) {
            let facts = Facts { has_archive, ..facts };
            if !matches!(facts.standby, Reach::Silent(_) | Reach::NoLeader) {
                continue;
            }
            let finding = facts.decide().unwrap();
            if finding.state == State::StandbyUnavailable {
                let is_due = has_archive && matches!(facts.primary, Reach::Silent(_));
                let is_suggested = finding.why.to_string().contains("restore.md");
                assert_eq!(is_suggested, is_due, "{facts:?}");
            }
        }
    }

    #[test]
    fn an_instance_that_never_reached_the_primary_doubts_the_address_before_a_restore() {
        for facts in active().filter(|facts| !facts.can_fail_over) {
            let facts = Facts { has_archive: true, ..facts };
            let lost = facts.decide().filter(|found| found.state == State::PrimaryUnreachable);
            if let Some(finding) = lost {
                let first_hint = finding.why.hints().next().unwrap();
                let is_doubted = first_hint.contains("--primary-endpoints");
                assert_eq!(is_doubted, facts.phase == PhaseName::Joining, "{facts:?}");
                assert!(finding.why.contains("restore.md"), "{facts:?}");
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
