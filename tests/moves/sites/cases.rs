//! Courses that random runs reach too rarely, or only with a certain timing.

use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::{freeze, reserved};
use tokio::time::sleep;

use super::checks::eventually;
use super::commands::Verb;
use super::network::DELAY;
use super::play::Play;
use super::run;
use super::world::{BOTH, STREAM, World};
use crate::world::Site::{self, A, B};

pub(super) const AT_ONCE: Duration = Duration::ZERO;
/// One seed for each version of etcd.
const VERSIONS: [u64; 2] = [1, 3];

pub(super) fn play(seed: u64, course: impl AsyncFnOnce(&mut Play<'_>)) {
    assert_eq!(run(seed, course), None);
}

/// Raises alarms as a freeze on behalf of the other site does.
fn raise(world: &World, site: Site, alarms: &[AlarmType]) {
    let other = ClusterId(world.cluster(site.other()).cluster_id);
    let member = freeze::member(other, STREAM, 1);
    for alarm in alarms {
        world.cluster(site).alarm(AlarmAction::Activate, member.0, *alarm);
    }
}

#[test]
fn a_rejoin_and_a_choice_of_the_same_site_exclude_each_other() {
    // The choice starts that many calls after the rejoin, until both have won for some offsets.
    let mut winners = Vec::new();
    for calls in (0..).step_by(2) {
        play(1, async |play| {
            let world = play.world;
            assert!(Verb::Switch.to(B).run(world, AT_ONCE).await);
            let choosing = async {
                sleep(DELAY * calls).await;
                Verb::AsIs.to(A).run(world, AT_ONCE).await
            };
            tokio::join!(Verb::Rejoin.to(A).run(world, AT_ONCE), choosing);
            winners.push(world.chosen());
            play.recover().await;
        });
        if winners.ends_with(&[B; 20]) {
            break;
        }
    }
    assert!(winners.contains(&A), "the choice never came first");
}

#[test]
fn the_advice_leads_on_from_one_alarm_on_either_site() {
    for (seed, site) in itertools::iproduct!(VERSIONS, BOTH) {
        play(seed, async |play| {
            raise(play.world, site, &[AlarmType::Nospace]);
            play.recover().await;
        });
    }
}

#[test]
fn the_advice_leads_on_from_a_frozen_promotion() {
    for seed in VERSIONS {
        play(seed, async |play| {
            let world = play.world;
            let is_fenced = || {
                let record = world.cluster(B).value(&reserved::checkpoint_key(STREAM));
                let record = StreamRecord::decode(&record.unwrap()).unwrap();
                record.promotion().is_some()
            };
            let fencing = async {
                while !is_fenced() {
                    sleep(DELAY).await;
                }
            };
            tokio::select! {
                _ = Verb::Force.to(B).run(world, AT_ONCE) => panic!("the promotion has ended"),
                () = fencing => {}
            }
            raise(world, B, &[AlarmType::Nospace, AlarmType::Corrupt]);
            play.recover().await;
        });
    }
}

#[test]
fn of_two_choices_within_seconds_the_earlier_one_is_frozen() {
    play(1, async |play| {
        let world = play.world;
        world.cluster(A).stop();
        assert!(Verb::Promote.to(B).run(world, AT_ONCE).await);
        world.cluster(B).stop();
        // The key `open` counts whole seconds.
        sleep(Duration::from_secs(1)).await;
        world.cluster(A).start();
        assert!(Verb::AsIs.to(A).run(world, AT_ONCE).await);
        world.cluster(B).start();
        let is_frozen = eventually(|| world.cluster(B).is_frozen()).await;
        require!(world, is_frozen, "both sites accept writes");
        play.recover().await;
    });
}

#[test]
fn a_choice_raises_the_site_above_the_other_one() {
    for is_readable in [true, false] {
        play(1, async |play| {
            let world = play.world;
            assert!(Verb::Switch.to(B).run(world, AT_ONCE).await);
            for value in 0..50 {
                world.cluster(B).put("/first", &value.to_string(), 0).unwrap();
            }
            if !is_readable {
                world.cluster(B).stop();
            }
            assert!(Verb::AsIs.to(A).run(world, AT_ONCE).await);
            play.recover().await;
        });
    }
}

#[test]
fn a_choice_corrects_the_keys_of_a_restored_standby() {
    play(1, async |play| {
        let world = play.world;
        assert!(Verb::Switch.to(B).run(world, AT_ONCE).await);
        // The rejoin keeps the old mod revision of a key whose value has not changed.
        play.recover().await;
        let backup = world.cluster(A).clone();
        world.cluster(A).stop();
        play.damage(B, Some(&backup));
        assert!(Verb::AsIs.to(B).run(world, AT_ONCE).await);
        play.recover().await;
    });
}

#[test]
fn a_failover_clears_a_late_alarm_on_the_standby() {
    for seed in VERSIONS {
        play(seed, async |play| {
            let world = play.world;
            raise(world, B, &[AlarmType::Nospace]);
            world.cluster(A).stop();
            let is_promoted = Verb::Promote.to(B).run(world, AT_ONCE).await;
            require!(world, is_promoted, "the failover has failed");
            play.recover().await;
        });
    }
}
