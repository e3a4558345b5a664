//! Enumerates the records of two sites.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::topology::Topology;
use etcd_syncer_model::pipeline::freeze::{self, GuardPolicy};
use itertools::iproduct;

use super::Contents::{Checkpoint, Data, Empty, Promoted, Promoting};
use super::End::{Source, Target};
use super::{End, Roles, Site, SiteState, Survey, Unreadable};

fn sites(name: &str, cluster: u64) -> Vec<Site> {
    let contents = [Empty, Data, Checkpoint, Promoting, Promoted];
    let guards = [None, Some(GuardPolicy::Freeze)];
    let states = iproduct!(contents, 0..=2, [3 - cluster, 9], [1, 2, 60], guards).map(
        |(contents, alarms, partner, time, guard)| SiteState {
            cluster: ClusterId(cluster),
            revision: 7,
            frozen_by: (alarms == 2).then(|| freeze::member(ClusterId(partner), "default", 0)),
            alarm_by: (alarms > 0).then(|| freeze::member(ClusterId(partner), "default", 0)),
            contents,
            partner: Some(ClusterId(partner)),
            had_data: true,
            chosen_at: (contents == Promoted).then_some(time),
            guard: guard.filter(|_| contents == Promoted),
            ..SiteState::default()
        },
    );
    let down = Err(Unreadable {
        why: "no response".into(),
        is_refused: false,
        is_misnamed: false,
        login_hint: None,
    });
    states.map(Ok).chain([down]).map(|reading| Site { name: name.to_owned(), reading }).collect()
}

fn surveys() -> impl Iterator<Item = Survey> {
    iproduct!(sites("paris", 1), sites("berlin", 2)).map(|(source, target)| Survey {
        source,
        target,
        topology: Topology::Pair,
        stream: "default".to_owned(),
    })
}

fn reversed(survey: &Survey) -> Survey {
    Survey {
        source: survey.target.clone(),
        target: survey.source.clone(),
        topology: Topology::Pair,
        stream: "default".to_owned(),
    }
}

#[test]
fn the_order_of_the_sites_means_nothing() {
    for survey in surveys() {
        let reversed = reversed(&survey);
        assert_eq!(
            survey.roles().primary(),
            reversed.roles().primary().map(End::other),
            "{survey:?}"
        );
        assert_eq!(survey.followed(), reversed.followed().map(End::other));
    }
}

#[test]
fn a_later_choice_is_never_replaced_or_overwritten() {
    for survey in surveys() {
        let [source, target] =
            End::BOTH.map(|end| survey.state(end).and_then(|state| state.chosen_at));
        if target.is_some() && target >= source {
            assert_ne!(survey.roles(), Roles::Replaced(Source), "{survey:?}");
            assert!(survey.permit_rejoin().is_err(), "{survey:?}");
            if source.is_some() {
                assert!(reversed(&survey).permit_move(false).is_err(), "{survey:?}");
            }
        }
        assert!(Some(survey.next_choice(0)) > source.max(target));
    }
}

#[test]
fn every_suggested_command_is_permitted_and_surviving_data_has_one() {
    for survey in
        surveys().filter(|survey| survey.source.reading.is_ok() && survey.target.reading.is_ok())
    {
        let advice = survey.advice();
        let is_done = matches!(survey.roles(), Roles::Protected(_));
        assert!(is_done || advice.commands().next().is_some(), "{survey:?}");
        for command in advice.commands().map(ToString::to_string) {
            let survey =
                if command.contains("berlin") { survey.clone() } else { reversed(&survey) };
            let permitted = match command.split(' ').collect::<Vec<_>>()[1..] {
                ["rejoin", _] => survey.permit_rejoin(),
                ["attach", _] => survey.permit_attach(),
                ["promote", "--as-is", _] => survey.permit_choice(),
                _ => survey.permit_move(false),
            };
            assert!(permitted.is_ok(), "{command}: {survey:?}");
            assert_ne!(survey.roles(), Roles::Protected(Target));
        }
    }
}

#[test]
fn of_two_claims_the_later_one_wins() {
    for survey in surveys() {
        if let [Some(source), Some(target)] =
            End::BOTH.map(|end| survey.state(end).filter(|state| state.claims()))
        {
            let wins = target.chosen_at > source.chosen_at && target.alarm_by.is_none();
            let freezes = survey.permits_freeze(GuardPolicy::Alert);
            assert_eq!(freezes, wins, "{survey:?}");
        }
    }
}

#[test]
fn no_role_needs_a_record_in_a_site_with_an_alarm() {
    for survey in surveys() {
        let written = match survey.roles() {
            Roles::Protected(_) => End::BOTH.to_vec(),
            Roles::Rejoining(primary) | Roles::Replaced(primary) => vec![primary],
            Roles::Moving(primary) if survey.contents(primary.other()) == Some(Promoting) => {
                vec![primary.other()]
            }
            Roles::Moving(_) | Roles::Presumed(_) | Roles::Undecided => Vec::new(),
        };
        for end in written {
            assert_eq!(survey.state(end).unwrap().alarm_by, None, "{survey:?}");
        }
    }
}

#[test]
fn an_abort_finds_a_frozen_primary_without_its_standby() {
    for survey in surveys() {
        match End::BOTH.map(|end| survey.state(end)) {
            [Some(source), None] if source.is_candidate() => {
                let expected = source.alarm_by.map(|_| Source);
                assert_eq!(survey.primary_after_abort(), expected, "{survey:?}");
            }
            [Some(_), Some(_)] => assert_eq!(survey.primary_after_abort(), survey.replicated()),
            _ => {}
        }
    }
}
