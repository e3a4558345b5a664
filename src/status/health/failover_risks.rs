//! Answers "would a failover work now?": lists what is broken although replication does not need it
//! yet. Pure.

use std::time::Duration;

use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_replica::padding_warning;
use itertools::Itertools as _;
use strum::IntoEnumIterator as _;
use tokio::time::Instant;

use crate::facts::checks::{Checks, Risk};
use crate::page::json_schema::{Page, RiskPage};
use crate::page::phase::PhaseName;
use crate::page::state::State;

/// A member needs up to two seconds for each of the learner's URLs that does not respond.
const CONNECTED_WITHIN: Duration = Duration::from_secs(5);

/// Allows for the restart of a passive instance.
const ALONE_MAX: Duration = Duration::from_secs(60);

impl Page {
    /// Leaves out the checks of a cluster whose outage is already the verdict.
    pub(crate) fn find_risks(&self, state: State, checks: &Checks, now: Instant) -> Vec<RiskPage> {
        let with_primary = |risk: Option<Message>| risk.filter(|_| !state.is_without_primary());
        let refusal = Cause::StandbyRefuses.exit_code();
        let is_refused = self.halted.iter().any(|halted| halted.exit_code == refusal);
        let is_standby_usable = state != State::StandbyUnavailable && !is_refused;
        let with_standby = |risk: Option<Message>| risk.filter(|_| is_standby_usable);
        let faulty = self.certificates.iter().find(|connection| {
            connection.is_renewal_faulty
                || connection.expires.is_some_and(|expires| (expires as f64) < self.unix_time)
        });
        let outdated = checks.are_primary_endpoints_outdated.then(|| {
            message![
                "no member responds at --primary-endpoints, so commands cannot reach the primary",
                hint = "if its members were replaced, update the URLs and restart etcd-syncer"
            ]
        });
        let why = |risk| match risk {
            Risk::PeerPort => with_primary(self.why_port_blocked(checks, now)),
            Risk::Takeover => with_primary(self.why_no_takeover(checks, now)),
            Risk::PrimaryEndpoints => with_primary(outdated.clone()),
            Risk::PrimaryAccess => with_primary(
                checks.primary.access_risk().or_else(|| self.primary_login_error.clone()),
            ),
            Risk::StandbyAccess => with_standby(checks.standby.access_risk()),
            Risk::StandbyDegraded => with_standby(checks.get(risk)),
            Risk::Padding => self.padding_risk(),
            Risk::Certificate => {
                faulty.and_then(|connection| connection.alarm.clone()).or_else(|| checks.get(risk))
            }
            Risk::Space => self.standby_space.as_ref()?.warning.clone(),
            Risk::Hook => checks.hook_error.clone(),
            Risk::PrimaryRole
            | Risk::StandbyRole
            | Risk::StandbyMembers
            | Risk::StandbyVersion
            | Risk::LoginTokens
            | Risk::V2Keys => checks.get(risk),
        };
        Risk::iter()
            .filter_map(|risk| Some(RiskPage { check: risk.name().to_owned(), text: why(risk)? }))
            .collect()
    }

    /// True if a member of the primary cannot connect to the active instance.
    pub fn is_port_blocked(&self) -> bool {
        self.failover_risks.iter().any(|risk| risk.check == Risk::PeerPort.name())
    }

    /// Only the active instance knows the standby's revision.
    fn padding_risk(&self) -> Option<Message> {
        let revision = &self.revision;
        let is_known = revision.is_aligned && revision.standby > 0;
        padding_warning(revision.primary - revision.standby).filter(|_| is_known)
    }

    fn why_port_blocked(&self, checks: &Checks, now: Instant) -> Option<Message> {
        let who = if self.phase == PhaseName::Waiting {
            let text = "members of the primary cannot connect to the active instance";
            checks.others.is_port_blocked.then(|| text.to_owned())?
        } else {
            let blocked = now.saturating_duration_since(checks.port_blocked_since?);
            let members = self.members.iter().filter(|member| member.is_blocked());
            let names = members.map(|member| member.name.escaped()).join(", ");
            (blocked > CONNECTED_WITHIN && !names.is_empty())
                .then(|| format!("{names} of the primary cannot connect to {}", self.url))?
        };
        Some(message![
            "{who}, so no snapshot could arrive after an outage",
            hint = "check firewalls, --advertise-peer-url and the members' logs"
        ])
    }

    fn why_no_takeover(&self, checks: &Checks, now: Instant) -> Option<Message> {
        if self.phase == PhaseName::Waiting {
            let why = self.not_ready.as_ref()?;
            return Some(message!["this passive instance cannot take over: ", why]);
        }
        if checks.others.cannot_take_over {
            return Some(message![
                "a passive instance cannot take over",
                hint = "its status has the reason"
            ]);
        }
        let alone = now.saturating_duration_since(checks.others.alone_since?);
        let learner = self.members.iter().find(|member| member.is_us)?;
        (alone > ALONE_MAX && learner.peer_urls.len() > 1).then(|| {
            message![
                "the learner has several peer URLs, but no passive instance was seen for a minute",
                hint = "check that one is running and can log in to the standby",
                hint = "if its host was retired, remove its URL with `etcd-syncer detach`, and \
                        then run `etcd-syncer attach` on each remaining host"
            ]
        })
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::RaftIndex;

    use super::*;
    use crate::page::certificates::CertificatesPage;
    use crate::page::members::MemberPage;
    use crate::{Board, Phase, Reach};

    #[test]
    fn the_names_in_json_and_metrics_are_stable() {
        assert_eq!(
            Risk::iter().map(Risk::name).join(" "),
            "peer_port takeover primary_endpoints primary_access primary_role standby_access \
             standby_role standby_members standby_degraded standby_version login_tokens padding \
             certificate space hook v2_keys"
        );
    }

    #[test]
    fn a_faulty_renewal_is_a_risk_and_an_approaching_expiry_is_not() {
        let now = Instant::now();
        let mut page = Page::of(&Board::new("test", String::new(), Vec::new()), now);
        for is_renewal_faulty in [false, true] {
            page.certificates = vec![CertificatesPage {
                link: "peer".to_owned(),
                is_verified: true,
                expires: Some(u64::MAX),
                first_to_expire: None,
                alarm: Some("an alarm".into()),
                is_renewal_faulty,
            }];
            let risks = page.find_risks(State::InSync, &Checks::default(), now);
            assert_eq!(risks.len(), usize::from(is_renewal_faulty));
        }
    }

    #[test]
    fn a_registered_instance_that_stays_absent_is_a_risk() {
        let now = Instant::now();
        let mut page = Page::of(&Board::new("test", String::new(), Vec::new()), now);
        page.phase = PhaseName::Streaming;
        for case in itertools::iproduct!([1, 2], [false, true], [59, 61]) {
            let (urls, is_alone, seconds) = case;
            let mut checks = Checks::default();
            page.members = vec![MemberPage {
                is_us: true,
                peer_urls: vec![String::new(); urls],
                ..MemberPage::default()
            }];
            checks.others.alone_since = is_alone.then_some(now);
            let risks = page.find_risks(State::InSync, &checks, now + Duration::from_secs(seconds));
            assert_eq!(risks.len(), usize::from(case == (2, true, 61)), "{case:?}");
        }
    }

    #[test]
    fn a_risk_changes_the_headline_and_yields_to_the_outage_that_causes_it() {
        let now = Instant::now();
        let mut board = Board::new("test", String::new(), Vec::new());
        board.facts.set_phase(Phase::Streaming);
        board.facts.learner.send_modify(|learner| learner.last_heard = Some(now));
        let follow = &board.facts.replica.follow;
        follow.send_modify(|progress| progress.durable = RaftIndex(7));
        let shown = |change: fn(&mut Checks), seconds| {
            board.facts.checks.send_modify(change);
            let page = Page::of(&board, now + Duration::from_secs(seconds));
            let risks = page.failover_risks.iter().map(|risk| &risk.check).join(" ");
            format!("{}: {risks}", page.verdict.headline)
        };
        assert_eq!(shown(|_| (), 0), "In sync: ");
        let broken = |checks: &mut Checks| {
            checks.primary.access_error = Some("a".into());
            checks.standby.access_error = Some("b".into());
            checks.others.cannot_take_over = true;
        };
        assert_eq!(
            shown(broken, 0),
            "In sync, but a failover is at risk: takeover primary_access standby_access"
        );
        assert_eq!(shown(|_| (), 60), "Primary unreachable: standby_access");
        assert_eq!(
            shown(|checks| checks.standby.reach = Reach::NoLeader, 0),
            "Standby unavailable: takeover primary_access"
        );
    }
}
