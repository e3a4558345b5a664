//! Simulates failovers and switchovers: the real commands and instances, on fake clusters and a
//! paused clock, with clients, an operator and faults. `checks` has the properties.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm
)]

mod checks;
mod clients;
mod fake_etcd;
mod instances;
mod learner;
mod network;
mod operator;
mod run;
mod scenario;
mod world;

use std::collections::BTreeMap;

use self::network::CallKind;
use self::run::Run;
use self::scenario::{Aftermath, Fault, Scenario, Situation, Source, Trigger};

/// Runs all scenarios. Prints a trace for each kind of violation, and then fails with their list.
fn assert_all_hold(scenarios: impl Iterator<Item = Scenario>) {
    let mut count = 0;
    let mut found = BTreeMap::<String, Vec<String>>::new();
    for run in scenarios.map(Run::of) {
        count += 1;
        if let Some(violation) = run.violations.first() {
            let kind: String = violation
                .chars()
                .filter(|it| !it.is_numeric())
                .take(70)
                .collect();
            let Scenario { seed, faults, .. } = &run.scenario;
            let example = format!("seed {seed}, {faults:?}");
            if !found.contains_key(&kind) {
                println!("{}", run.describe());
            }
            found.entry(kind).or_default().push(example);
        }
    }
    println!("{count} runs");
    assert!(count > 0);
    if !found.is_empty() {
        for (kind, examples) in &found {
            let shown = &examples[..examples.len().min(3)];
            println!("{} runs: {kind}\n  {}", examples.len(), shown.join("\n  "));
        }
        panic!("ETCD_SYNCER_TEST_SEEDS=SEED repeats one seed of `random_faults`");
    }
}

/// The scenario with each fault at each call of its command. Without `ETCD_SYNCER_TEST_ALL_FAULTS`,
/// reads get fewer faults, and later rounds of a poll get none.
fn with_every_fault(base: &Scenario) -> impl Iterator<Item = Scenario> {
    let calls = Run::of(base.clone()).calls;
    assert!(calls.len() > 50, "{calls:?}");
    let is_all = std::env::var_os("ETCD_SYNCER_TEST_ALL_FAULTS").is_some();
    let mut scenarios = Vec::new();
    for (call, kind) in calls.into_iter().enumerate() {
        let faults = match kind {
            CallKind::Read if !is_all => &Fault::AT_READS[..],
            CallKind::Repeated if !is_all => &[],
            _ => &Fault::ALL[..],
        };
        for fault in faults {
            // These faults leave the operator a choice.
            let has_choice = [Fault::Kill, Fault::CutOffAfterwards].contains(fault);
            let choices = [false, true].into_iter().take(1 + usize::from(has_choice));
            scenarios.extend(choices.map(|prefers_abort| Scenario {
                faults: vec![(Trigger::Command(call), *fault)],
                prefers_abort,
                ..base.clone()
            }));
        }
    }
    scenarios.into_iter()
}

#[test]
fn every_single_fault_in_a_switchover() {
    assert_all_hold(with_every_fault(&Scenario::plain(Situation::Switchover)));
}

#[test]
fn every_single_fault_in_a_failover() {
    assert_all_hold(with_every_fault(&Scenario::plain(Situation::LostPrimary)));
}

#[test]
fn every_set_up_without_faults() {
    let situations = [
        Situation::Switchover,
        Situation::LostPrimary,
        Situation::Forced { fences: false },
        Situation::Forced { fences: true },
    ];
    let sources = [Source::Learner, Source::Watch];
    let all = itertools::iproduct!(situations, sources, Aftermath::ALL, [1, 2]);
    assert_all_hold(all.map(|(situation, source, aftermath, streams)| Scenario {
        source,
        aftermath,
        streams,
        has_tenant_without_stream: streams > 1,
        has_merged: streams == 1,
        delay: if aftermath == Aftermath::Nothing {
            80
        } else {
            2
        },
        ..Scenario::plain(situation)
    }));
}

/// In about a third of the runs of 7558, one stream grants a lease again that has expired with the
/// keys of another. In 27720, the standby is unreachable when the guard should begin. In
/// 11575 and 36346, keys of one stream expire after the other streams are open. In 8805, an alarm
/// arrives after its rollback. In 13350, the standby is lost just after the opening. In 45916,
/// a repeated switchover is refused while the primary is frozen.
#[test]
fn seeds_with_rare_sequences() {
    let seeds = std::iter::repeat_n(7558, 10).chain([27720, 11575, 36346, 8805, 13350, 45916]);
    assert_all_hold(seeds.map(Scenario::of_seed));
}

/// `ETCD_SYNCER_TEST_SEEDS` is one seed, or a range such as `0..50000`.
#[test]
fn random_faults() {
    let seeds = std::env::var("ETCD_SYNCER_TEST_SEEDS").unwrap_or("0..60".to_owned());
    let number = |text: &str| text.parse::<u64>().expect("a seed");
    let seeds = match seeds.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&seeds)..number(&seeds) + 1,
    };
    let threads = if seeds.end - seeds.start > 1_000 {
        2
    } else {
        1
    };
    std::thread::scope(|scope| {
        for thread in 0..threads {
            let own = seeds.clone().skip(thread).step_by(threads);
            scope.spawn(|| assert_all_hold(own.map(Scenario::of_seed)));
        }
    });
}
