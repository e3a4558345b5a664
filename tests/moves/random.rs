//! Derives a scenario from a seed.

use std::ops::Range;

use fastrand::Rng;

use crate::faults::{Fault, Injection, Trigger};
use crate::scenario::{Afterwards, Hook, Move, Scenario, Situation, Source, Start};

/// A random set-up with up to three moves. The large ones are rare, because they take much longer.
pub(crate) fn scenario(seed: u64) -> Scenario {
    let rng = &mut Rng::with_seed(seed);
    let streams = match rng.u8(..20) {
        0 => 3,
        1..4 => 2,
        _ => 1,
    };
    let count = pick(rng, &[1, 1, 1, 1, 1, 1, 1, 2, 2, 3]);
    let start = match seed % 6 {
        0 => Start::Copy,
        1 => Start::CopyWithAnyRevisions,
        _ => Start::Together,
    };
    let mut scenario = Scenario {
        seed,
        source: pick(rng, &[Source::Learner, Source::Watch]),
        version: pick(rng, &["3.5.33", "3.6.14"]),
        streams,
        has_tenant_without_stream: streams > 1 && rng.bool(),
        instances: pick(rng, &[1, 1, 1, 1, 2]),
        has_sites: rng.bool(),
        has_auth: seed % 4 == 3,
        start,
        // Only an aligned standby merges revisions.
        has_merged: rng.u8(..10) == 0 && start != Start::CopyWithAnyRevisions,
        delay: pick(rng, &[2, 2, 10, 80]),
        clients_stay: rng.bool(),
        prefers_abort: rng.bool(),
        forces_failback: rng.bool(),
        hook: (rng.u8(..8) == 0).then(|| pick(rng, &Hook::ALL)),
        holds_leases: rng.u8(..8) == 0,
        moves: (1..=count).map(|number| one_move(rng, streams, number == count)).collect(),
    };
    // These are drawn last, and only for some seeds, so that the other seeds keep their course.
    for planned in scenario.moves.iter_mut().filter(|_| seed.is_multiple_of(5)) {
        let call = rng.usize(..110 * streams);
        planned.faults.push(Fault::WriteToStandby.at(Trigger::Command(call)));
    }
    scenario.without_impossible_steps()
}

fn one_move(rng: &mut Rng, streams: usize, is_last: bool) -> Move {
    let situation = match rng.u8(..16) {
        0 | 1 => Situation::Forced { fences: rng.bool() },
        2 => Situation::FalseAlarm,
        3 => Situation::LostAfterAbandonedSwitchover { was_aborted: rng.bool() },
        4..8 => Situation::LostPrimary { fences: rng.bool() },
        _ => Situation::Switchover,
    };
    let fails_back = !is_last || rng.u8(..3) == 0;
    let afterwards = pick(rng, &Afterwards::ALL);
    let is_hurried = fails_back && (afterwards.replaces_primary() || rng.bool());
    Move {
        situation,
        faults: faults(rng, streams, &Fault::in_moves()),
        afterwards: (!is_hurried).then_some(afterwards),
        failback: fails_back.then(|| faults(rng, streams, &Fault::in_failbacks())),
    }
}

/// Up to four faults in a burst, so that one meets the handling of another.
fn faults(rng: &mut Rng, streams: usize, choices: &[Fault]) -> Vec<Injection> {
    let mut call = rng.usize(..110 * streams);
    let faults = (0..rng.u8(..=4)).map(|_| {
        call += rng.usize(1..25);
        let trigger = match rng.u8(..4) {
            0 => Trigger::Instance(call),
            _ => Trigger::Command(call),
        };
        pick(rng, choices).at(trigger)
    });
    faults.collect()
}

pub(crate) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

/// Those of `ETCD_SYNCER_TEST_SEEDS`, or else `usual`.
pub(crate) fn seeds(usual: Range<u64>) -> Range<u64> {
    let Ok(seeds) = std::env::var("ETCD_SYNCER_TEST_SEEDS") else {
        return usual;
    };
    let number = |text: &str| text.parse::<u64>().expect("a seed");
    match seeds.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&seeds)..number(&seeds) + 1,
    }
}
