//! The properties of a move, checked against what really happened in the clusters.

use std::time::Duration;

use etcd_client::AlarmType;
use etcd_syncer::command::switchover::{ClientImpact, DataLoss, PromotionReport};
use etcd_syncer::pipeline::reserved;
use etcd_syncer::text::Side;
use tokio::time::Instant;

use crate::clients::{Habit, Lock};
use crate::network::Cut;
use crate::operator::Outcome;
use crate::scenario::{Aftermath, Situation};
use crate::world::World;

const TRUE: &str = "every statement is true";

/// Checks what a command has just printed. `was_alone` is false if another command ran meanwhile,
/// which may have changed the primary since this one looked.
pub(crate) fn statements(world: &World, outcome: &Outcome, was_alone: bool) {
    let (is_writable, is_frozen) = {
        let primary = world.primary.lock();
        (primary.accepts_writes(), primary.is_frozen())
    };
    let is_planned = world.scenario.situation == Situation::Switchover;
    let is_unfrozen = || (is_writable || !is_planned) && world.open_streams() == 0;
    match outcome {
        // The record of what happened ends with the move.
        Outcome::Moved(_) if !world.state().is_counting => {}
        Outcome::Moved(reports) => {
            reports.iter().for_each(|it| report(world, it));
            let detail = || "success, but the standby is not open".to_owned();
            world.require(world.open_streams() == world.streams().len(), TRUE, detail);
        }
        Outcome::Aborted if was_alone => {
            world.require(is_unfrozen(), TRUE, || "aborted, but frozen".to_owned());
        }
        Outcome::Failed(error) if was_alone => {
            let text = error.message.to_lowercase();
            let holds = if text.contains("the primary accepts writes again") {
                is_unfrozen()
            } else if text.contains("the primary stays frozen") {
                is_frozen
            } else {
                // The command that leaves clients without a cluster must say so.
                let is_first = world.state().commands.0 == 1;
                let is_served = is_writable || world.open_streams() > 0;
                is_served || !is_planned || !is_first || text.contains("frozen")
            };
            let detail = || format!("writable: {is_writable}, but the error is: {error}");
            world.require(holds, TRUE, detail);
            clients_wait_briefly(world);
        }
        Outcome::Aborted | Outcome::Failed(_) | Outcome::Killed => {}
    }
}

/// After one fault, a failed switchover returns to the primary within 30 s, unless it cannot reach
/// the primary or may have opened the standby.
fn clients_wait_briefly(world: &World) {
    let (is_open, state) = (world.open_streams() > 0, world.state());
    let has_primary = state.cuts.iter().all(|cut| cut.side == Side::Standby);
    let may_be_open = is_open || state.last_step == "leases-renewed";
    let applies = (state.faults, state.commands.0) == (1, 1) && has_primary && !may_be_open;
    let (Some(began), ended) = state.pause else {
        return;
    };
    drop(state);
    if applies && world.scenario.situation == Situation::Switchover {
        let pause = ended.map(|ended| ended - began);
        let is_brief = pause.is_some_and(|pause| pause <= Duration::from_secs(30));
        world.require(is_brief, "clients wait briefly", || format!("{pause:?}"));
    }
}

fn report(world: &World, report: &PromotionReport) {
    let Some(opened) = world.opened_in(&report.stream) else {
        return;
    };
    let standby = world.standby.lock().store.keys_at(opened);
    let (acknowledged, locks) = {
        let state = world.state();
        (state.acknowledged.clone(), state.locks.clone())
    };
    let own = format!("/{}/", report.stream);
    let mut lost = acknowledged;
    lost.retain(|key| !standby.contains_key(key.as_bytes()));
    lost.retain(|key| key.starts_with(&own) || key.starts_with("/other/"));
    let is_any_own_lost = lost.iter().any(|key| key.starts_with(&own));
    let detail = |claim: &str| format!("{claim}, but {lost:?} are lost");
    if report.is_planned || report.missing_at_least == Some(0) {
        world.require(!is_any_own_lost, TRUE, || detail("no write is missing"));
    }
    if report.data_loss() == DataLoss::None {
        let primary = world.primary.lock().store.keys.clone();
        let mut keys = locks.iter().map(|lock| lock.key.as_bytes());
        let is_lost = |key: &[u8]| primary.contains_key(key) && !standby.contains_key(key);
        let expired = keys.find(|key| key.starts_with(own.as_bytes()) && is_lost(key));
        let expired = expired.map(String::from_utf8_lossy);
        world.require(lost.is_empty(), TRUE, || detail("no data loss"));
        let detail = || format!("no data loss, but {expired:?} expired before the opening");
        world.require(expired.is_none(), TRUE, detail);
    }
    if matches!(
        report.clients,
        ClientImpact::Same | ClientImpact::SameButLocks
    ) {
        let primary = world.primary.lock().store.keys.clone();
        let mut keys = primary.values().filter(|it| it.lease == 0);
        let differs = |it: &&_| standby.values().all(|copy| copy != *it);
        let other = keys.find(|it| it.key.starts_with(own.as_bytes()) && differs(it));
        let detail = || format!("clients notice nothing, but the standby lacks {other:?}");
        world.require(other.is_none(), TRUE, detail);
    }
}

/// Checked after every change of either cluster, until the aftermath begins.
pub(crate) fn at_most_one_is_writable(world: &World) -> bool {
    let is_forced = matches!(world.scenario.situation, Situation::Forced { .. });
    let is_split = world.primary.lock().accepts_writes() && world.open_streams() > 0;
    let detail = || "the standby is open, and the primary accepts writes".to_owned();
    world.require(is_forced || !is_split, "one cluster is writable", detail);
    is_forced || !is_split
}

/// The state at the end of a run, when all faults have long been over.
pub(crate) fn end(world: &World) {
    const ONE: &str = "one cluster is writable";
    const ONLY: &str = "only the replaced primary is frozen";
    let scenario = &world.scenario;
    let has_alarm = |(_, kind): &(u64, AlarmType)| *kind == AlarmType::Corrupt;
    let is_spared = !world.standby.lock().alarms.iter().any(has_alarm);
    world.require(is_spared, ONLY, || "the standby is frozen".to_owned());
    let is_writable = world.primary.lock().accepts_writes();
    if world.open_streams() == 0 {
        world.require(is_writable, ONE, || "neither is".to_owned());
        return replication_has_resumed(world);
    }
    let is_whole = world.open_streams() == world.streams().len();
    world.require(is_whole, ONE, || "only some streams are open".to_owned());
    if scenario.aftermath == Aftermath::Rebuilt {
        world.require(is_writable, ONLY, || "the rebuilt one is frozen".to_owned());
    } else if is_guarded(world) && is_fenced(world) {
        world.require(!is_writable, ONE, || "the guard lets both be".to_owned());
    }
    if scenario.aftermath == Aftermath::Nothing && world.state().faults == 0 {
        dead_locks_have_ended(world);
    }
    let locks = world.state().locks.clone();
    locks.iter().for_each(|it| lock(world, it));
}

/// False if the instances may have exited, as documented, or have left the simulation.
fn is_guarded(world: &World) -> bool {
    let state = world.state();
    // An instance cannot tell a primary that it is cut off from apart from a stopped one.
    let has_primary = !state.cuts.iter().any(Cut::hides_primary_from_instances);
    let has_duties = world.scenario.aftermath == Aftermath::Nothing && has_primary;
    (world.scenario.instances_stay || has_duties) && !state.needs_snapshot
}

fn is_fenced(world: &World) -> bool {
    let policy = reserved::guard_key(world.streams()[0]);
    world.standby.lock().store.keys[&*policy].value == b"freeze"
}

fn replication_has_resumed(world: &World) {
    let (standby, state) = (world.standby.lock(), world.state());
    let mut keys = state.acknowledged.iter().filter(|it| it.ends_with("/last"));
    let is_done = keys.all(|key| standby.store.keys.contains_key(key.as_bytes()));
    let is_excused = state.needs_snapshot;
    drop((standby, state));
    let detail = || "a write after the abort is not replicated".to_owned();
    world.require(is_done || is_excused, "replication resumes", detail);
}

/// Called when more than two TTLs of the dead clients' leases have passed since the move.
pub(crate) fn dead_locks_have_ended(world: &World) {
    let locks = world.state().locks.clone();
    for Lock { key, .. } in locks.iter().filter(|lock| lock.habit == Habit::Dies) {
        let has_ended = !world.standby.lock().store.keys.contains_key(key.as_bytes());
        let detail = || format!("{key} outlives its client");
        world.require(has_ended, "a dead client's lock ends", detail);
    }
}

fn lock(world: &World, lock: &Lock) {
    let Some(opened) = world.opened_in(lock.stream) else {
        return;
    };
    let (opened_at, free_at) = {
        let standby = world.standby.lock();
        let mut changes = standby.store.changes.iter();
        let last = changes.rfind(|change| change.key == lock.key.as_bytes());
        let deleted = match last {
            Some(change) => (change.version == 0).then_some(change.mod_revision),
            None => Some(opened),
        };
        let free_at = deleted.map(|revision| standby.times[&revision.max(opened)]);
        (standby.times[&opened], free_at)
    };
    let (key, has_faults) = (&lock.key, world.state().faults > 0);
    if lock.habit == Habit::Dies {
        return;
    }
    // A client that moves learns at once that its lease is gone.
    let grace = Duration::from_millis(250);
    if free_at.is_none_or(|at| at + grace >= lock.held_until.min(Instant::now())) {
        return;
    }
    // From `free_at` on, another client can take the lock in the new primary.
    let is_named = world.state().warnings.iter().any(|it| it.contains(key));
    let detail = || format!("{key} has two holders, and no warning names it");
    world.require(
        is_named || !is_guarded(world),
        "a lock has one holder",
        detail,
    );
    let is_replicated = free_at > Some(opened_at);
    let is_avoidable =
        is_replicated && !has_faults && world.scenario.aftermath == Aftermath::Nothing;
    let detail = || format!("{key} expired without a fault");
    world.require(!is_avoidable, "something renews each lease", detail);
}
