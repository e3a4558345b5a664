//! The scenarios that are tested.

use etcd_syncer_base::exit::Aftermath;
use etcd_syncer_base::text::Side;
use itertools::iproduct;

use crate::commands::Ending;
use crate::faults::{Fault, Trigger};
use crate::random;
use crate::run::Run;
use crate::scenario::{Afterwards, Hook, Move, Scenario, Situation, Source, Start, Verb};
use crate::sweep::{Density, assert_all_hold, at_each_call};

const SOURCES: [Source; 2] = [Source::Learner, Source::Watch];
const COPIES: [Start; 2] = [Start::Copy, Start::CopyWithAnyRevisions];
const SITUATIONS: [Situation; 5] = [
    Situation::Switchover,
    Situation::LostPrimary { fences: false },
    Situation::LostPrimary { fences: true },
    Situation::Forced { fences: false },
    Situation::Forced { fences: true },
];
/// The faults after which a command cannot simply retry.
const INTERRUPTIONS: [Fault; 2] = [Fault::Kill, Fault::LONG_CUT];
const SAMPLED: Density = Density { faults_per_write: 3, calls_per_faulty_read: 5 };
const EACH_CALL: Density = Density { faults_per_write: 1, calls_per_faulty_read: 1 };

fn switchover() -> Scenario {
    Scenario::plain(Situation::Switchover)
}

/// Also asserts how the first commands end, so that the scenario cannot miss its subject.
fn assert_begins_with(scenario: Scenario, endings: &[Ending]) {
    let run = Run::of(scenario);
    assert!(run.violations.is_empty(), "{}", run.describe());
    assert!(run.endings.starts_with(endings), "{}{:?}", run.describe(), run.endings);
}

/// The usual set-up, and three that differ from it in most respects.
fn set_ups(moves: &[Move]) -> [Scenario; 4] {
    let usual = Scenario::of(moves);
    let several_streams =
        Scenario { streams: 2, has_tenant_without_stream: true, delay: 80, ..usual.clone() };
    let older_etcd = Scenario {
        source: Source::Watch,
        version: "3.5.33",
        has_merged: true,
        has_sites: true,
        clients_stay: false,
        ..usual.clone()
    };
    let forcing = Scenario { forces_failback: true, delay: 80, ..usual.clone() };
    [usual, several_streams, older_etcd, forcing].map(Scenario::without_impossible_steps)
}

#[test]
fn single_faults_in_a_switchover() {
    assert_all_hold(at_each_call(&switchover(), &Fault::in_moves(), SAMPLED));
    let failures = [Fault::LONG_CUT, Fault::CutOffAfterwards, Fault::FillStandby];
    assert_all_hold(at_each_call(&switchover(), &failures, SAMPLED));
}

#[test]
fn single_faults_in_a_failover() {
    let base = Scenario::plain(Situation::FAILOVER);
    assert_all_hold(at_each_call(&base, &Fault::in_moves(), SAMPLED));
}

#[test]
fn single_faults_in_a_switchover_with_sites() {
    let base = Scenario { has_sites: true, ..switchover() };
    assert_all_hold(at_each_call(&base, &Fault::in_moves(), SAMPLED));
}

#[test]
fn a_switchover_with_sites_is_repeated_after_a_reboot_during_the_freeze() {
    let all =
        iproduct!(SOURCES, ["raft-index-raised", "primary-frozen"], [Side::Primary, Side::Standby]);
    assert_all_hold(all.map(|(source, step, side)| {
        Scenario { source, has_sites: true, ..switchover() }.with(Fault::Reboot.after(step, side))
    }));
}

#[test]
fn single_faults_in_a_failover_with_sites() {
    let base = Scenario { has_sites: true, ..Scenario::plain(Situation::FAILOVER) };
    assert_all_hold(at_each_call(&base, &Fault::in_moves(), SAMPLED));
}

#[test]
fn single_faults_in_a_switchover_with_auth() {
    let base = Scenario { has_auth: true, ..switchover() };
    assert_all_hold(at_each_call(&base, &Fault::in_moves(), SAMPLED));
}

#[test]
fn single_faults_in_a_failover_with_auth() {
    let base = Scenario { has_auth: true, ..Scenario::plain(Situation::FAILOVER) };
    assert_all_hold(at_each_call(&base, &Fault::in_moves(), SAMPLED));
}

#[test]
fn a_failback_with_auth_is_interrupted() {
    let moves = [Move::and_failback(Situation::Switchover)];
    let base = Scenario { has_auth: true, clients_stay: false, ..Scenario::of(moves) };
    assert_all_hold(at_each_call(&base, &INTERRUPTIONS, SAMPLED));
}

#[test]
fn roles_write_only_in_the_primary_there_and_back() {
    let moves = [Situation::Switchover, Situation::FAILOVER].map(Move::and_failback);
    let base = Scenario { has_auth: true, ..Scenario::of(moves) };
    let all = iproduct!(SOURCES, [Start::Together, Start::Copy]);
    assert_all_hold(all.map(|(source, start)| Scenario { source, start, ..base.clone() }));
}

#[test]
fn single_faults_in_a_failback() {
    let bases =
        [Situation::Switchover, Situation::LostPrimary { fences: false }].map(|situation| {
            Scenario { clients_stay: false, ..Scenario::of([Move::and_failback(situation)]) }
        });
    assert_all_hold(
        bases.iter().flat_map(|base| at_each_call(base, &Fault::in_failbacks(), SAMPLED)),
    );
}

#[test]
fn a_primary_accepts_writes_again_at_each_call() {
    let bases = [Situation::FAILOVER, Situation::Switchover]
        .map(|situation| Scenario { prefers_abort: true, ..Scenario::plain(situation) });
    assert_all_hold(
        bases.iter().flat_map(|base| at_each_call(base, &[Fault::RevivePrimary], EACH_CALL)),
    );
}

#[test]
fn a_client_writes_to_the_standby_during_a_move() {
    let bases = [Situation::FAILOVER, Situation::Switchover].map(Scenario::plain);
    assert_all_hold(
        bases.iter().flat_map(|base| at_each_call(base, &[Fault::WriteToStandby], SAMPLED)),
    );
}

#[test]
fn every_move_to_a_standby_whose_keys_have_other_revisions() {
    let bases = iproduct!(SITUATIONS, SOURCES).flat_map(|(situation, source)| {
        let usual = Scenario { source, ..Scenario::plain(situation) };
        [
            Scenario { start: Start::Copy, ..usual.clone() },
            Scenario { start: Start::Copy, streams: 2, ..usual.clone() },
            Scenario { start: Start::CopyWithAnyRevisions, ..usual.clone() },
            Scenario { has_merged: true, ..usual },
        ]
    });
    assert_all_hold(bases);
}

#[test]
fn a_move_to_a_copy_is_killed_and_repeated() {
    let steps = ["standby-fenced", "revision-padded", "keys-attached"];
    let all = iproduct!([Situation::FAILOVER, Situation::Switchover], COPIES, steps);
    assert_all_hold(all.map(|(situation, start, step)| {
        Scenario { start, ..Scenario::plain(situation) }
            .with(Fault::Kill.after(step, Side::Standby))
    }));
}

#[test]
fn a_primary_is_lost_long_after_replication_has_stopped() {
    let late = switchover()
        .with(Fault::Reboot.at(Trigger::Command(0)))
        .with(Fault::LosePrimary.at(Trigger::Command(1)));
    let all = iproduct!(SOURCES, COPIES.into_iter().chain([Start::Together]));
    assert_all_hold(all.map(|(source, start)| Scenario { source, start, ..late.clone() }));
}

#[test]
fn a_failover_is_cut_off_from_a_healthy_primary() {
    let base = Scenario { prefers_abort: true, ..Scenario::plain(Situation::FalseAlarm) };
    assert_all_hold(at_each_call(&base, &[Fault::LONG_CUT], EACH_CALL));
}

#[test]
fn a_second_fault_in_an_abort_or_a_repeated_switchover() {
    let bases = [false, true].map(|prefers_abort| Scenario {
        prefers_abort,
        ..switchover().with(Fault::Kill.after("keys-attached", Side::Standby))
    });
    assert_all_hold(bases.iter().flat_map(|base| at_each_call(base, &INTERRUPTIONS, SAMPLED)));
}

#[test]
fn every_fault_just_after_a_failback_has_unfrozen_the_old_primary() {
    let base = Scenario {
        forces_failback: true,
        ..Scenario::of([Move::and_failback(Situation::FAILOVER)])
    };
    let faults = Fault::in_failbacks().into_iter();
    assert_all_hold(
        faults.map(|fault| base.clone().with(fault.after("old-primary-unfrozen", Side::Primary))),
    );
}

#[test]
fn every_second_command_while_the_primary_is_frozen() {
    let steps = ["primary-frozen", "standby-fenced", "keys-attached", "leases-renewed"];
    let all = iproduct!(steps, [Verb::Switch, Verb::PROMOTE, Verb::Abort]);
    assert_all_hold(all.map(|(step, verb)| {
        // The delay lets the second command overtake the first.
        switchover()
            .with(Fault::Run(verb).after(step, Side::Standby))
            .with(Fault::DeliverLate.after(step, Side::Standby))
    }));
}

#[test]
fn every_event_after_a_move() {
    let moves = iproduct!(SITUATIONS, Afterwards::ALL).map(|(situation, event)| Move {
        afterwards: Some(event),
        failback: (!event.replaces_primary()).then(Vec::new),
        ..Move::plain(situation)
    });
    assert_all_hold(moves.flat_map(|planned| set_ups(&[planned])));
}

#[test]
fn there_and_back_and_there_again() {
    let sequences = iproduct!(
        [Situation::Switchover, Situation::FAILOVER],
        [Situation::Switchover, Situation::FAILOVER]
    );
    assert_all_hold(sequences.flat_map(|(there, back)| {
        set_ups(&[Move::and_failback(there), Move::and_failback(back), Move::plain(there)])
    }));
}

#[test]
fn the_hook_runs_once_after_the_opening() {
    let all = iproduct!([Situation::Switchover, Situation::FAILOVER], Hook::ALL, [1, 2]);
    assert_all_hold(all.map(|(situation, hook, streams)| Scenario {
        hook: Some(hook),
        streams,
        ..Scenario::plain(situation)
    }));
}

#[test]
fn a_repeated_command_runs_the_hook() {
    let killed = switchover().with(Fault::Kill.after("standby-opened", Side::Standby));
    let scenario = Scenario { hook: Some(Hook::Succeeds), ..killed };
    assert_begins_with(scenario, &[Ending::Killed, Ending::Moved]);
}

#[test]
fn a_rollback_restores_the_checkpoint() {
    for (step, streams) in iproduct!(["standby-fenced", "leases-granted"], [1, 2]) {
        let unfrozen = switchover().with(Fault::RevivePrimary.after(step, Side::Standby));
        let endings = [Ending::Failed(Some(Aftermath::RolledBack))];
        assert_begins_with(Scenario { streams, ..unfrozen }, &endings);
    }
}

#[test]
fn a_rollback_leaves_the_alarms_of_another_command() {
    let scenario = switchover()
        .with(Fault::Kill.after("primary-frozen", Side::Standby))
        .with(Fault::LONG_CUT.after("primary-frozen", Side::Standby));
    assert_begins_with(scenario, &[Ending::Killed, Ending::Failed(Some(Aftermath::PrimaryFrozen))]);
}

#[test]
fn leases_are_renewed_during_a_slow_step_and_during_a_hold() {
    let slow = switchover().with(Fault::LoseRequest.after("keys-attached", Side::Primary));
    assert_begins_with(slow, &[Ending::Moved]);
    for streams in [1, 2] {
        assert_begins_with(
            Scenario { holds_leases: true, streams, ..switchover() },
            &[Ending::Moved],
        );
        let moves = vec![Move::plain(Situation::FAILOVER)];
        assert_begins_with(
            Scenario { holds_leases: true, streams, moves, ..switchover() },
            &[Ending::Moved],
        );
    }
}

#[test]
fn a_failover_after_an_abandoned_switchover_reports_the_loss() {
    let all = iproduct!(SOURCES, [false, true]);
    assert_all_hold(all.map(|(source, was_aborted)| Scenario {
        source,
        ..Scenario::plain(Situation::LostAfterAbandonedSwitchover { was_aborted })
    }));
}

#[test]
fn an_instance_completes_a_failback_that_has_not_revoked_the_leases() {
    let twice = [Situation::Switchover; 2].map(Move::and_failback);
    let base = Scenario { forces_failback: true, ..Scenario::of(twice) };
    assert_all_hold([base.with(Fault::Reboot.after("keys-detached", Side::Primary))]);
}

#[test]
fn seeds_with_rare_sequences() {
    let seeds = [
        47,   // A failback ends while an instance is still reading the promotion.
        190,  // The primary passes the revision at which a failover has attached the keys.
        201,  // The last revision before the freeze is outside a watch's scope.
        647,  // A failback is killed while a client holds an unreplicated lock.
        1258, // Three guards find etcd 3.5 writable.
        1359, // The primary returns while a failover waits for replication to stop.
        1389, // The primary returns before a lost opening is sent again.
        1424, // A guard is cut off throughout a failback and the next switchover.
    ];
    assert_all_hold(seeds.map(random::scenario));
}

/// `ETCD_SYNCER_TEST_SEEDS` is one seed, or a range such as `0..50000`.
#[test]
fn random_faults() {
    let seeds = random::seeds(0..30);
    // One thread: a hook that another thread forks would briefly hold the data directories' locks.
    assert_all_hold(seeds.map(random::scenario));
}
