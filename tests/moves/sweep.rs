//! Runs many scenarios, and derives them from the calls of one run.

use std::collections::BTreeMap;

use crate::faults::{Fault, Trigger};
use crate::run::Run;
use crate::scenario::Scenario;
use crate::schedule::CallKind;

/// Runs all scenarios. Prints a trace for each kind of violation, and then fails with their list.
pub(crate) fn assert_all_hold(scenarios: impl IntoIterator<Item = Scenario>) {
    let mut count = 0;
    let mut seeds = BTreeMap::<String, Vec<u64>>::new();
    for run in scenarios.into_iter().map(Run::of) {
        count += 1;
        if let Some(violation) = run.violations.first() {
            let kind = violation.split(['/', '{']).next().unwrap().replace(char::is_numeric, "");
            if !seeds.contains_key(&kind) {
                println!("{}", run.describe());
            }
            seeds.entry(kind).or_default().push(run.scenario.seed);
        }
    }
    println!("{count} runs");
    assert!(count > 0);
    for (kind, seeds) in &seeds {
        let shown = &seeds[..seeds.len().min(8)];
        println!("{} runs, with seeds {shown:?}: {kind}", seeds.len());
    }
    assert!(seeds.is_empty(), "ETCD_SYNCER_TEST_SEEDS=SEED repeats one seed of `random_faults`");
}

/// How many faults the calls get. They take turns, and the later rounds of a poll get none.
#[derive(Clone, Copy)]
pub(crate) struct Density {
    pub(crate) faults_per_write: usize,
    pub(crate) calls_per_faulty_read: usize,
}

/// The scenario with one more fault, at each call after its own faults.
/// With `ETCD_SYNCER_TEST_ALL_FAULTS`, every call gets every fault.
pub(crate) fn at_each_call(base: &Scenario, faults: &[Fault], density: Density) -> Vec<Scenario> {
    let run = Run::of(base.clone());
    assert!(run.violations.is_empty(), "{}", run.describe());
    let is_all = std::env::var_os("ETCD_SYNCER_TEST_ALL_FAULTS").is_some();
    let mut turns = faults.iter().cycle();
    let mut scenarios = Vec::new();
    let calls = run.schedule.command_calls.iter().enumerate();
    for (call, kind) in calls.skip(run.schedule.calls_until_fault) {
        let count = match kind {
            _ if is_all => faults.len(),
            CallKind::Write => density.faults_per_write.min(faults.len()),
            CallKind::Read => usize::from(call % density.calls_per_faulty_read == 0),
            CallKind::Repeated => 0,
        };
        for fault in turns.by_ref().take(count) {
            let scenario = base.clone().with(fault.at(Trigger::Command(call)));
            let leaves_choice = [Fault::Kill, Fault::CutOffAfterwards, Fault::RevivePrimary];
            let is_failback = base.moves.last().is_some_and(|planned| planned.failback.is_some());
            if leaves_choice.contains(fault) && !base.prefers_abort && !is_failback {
                scenarios.push(Scenario { prefers_abort: true, ..scenario.clone() });
            }
            scenarios.push(scenario);
        }
    }
    scenarios
}
