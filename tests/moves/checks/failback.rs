//! Checks a rejoin. Until it has finished, `World::primary` is the old primary.

use std::collections::BTreeSet;
use std::path::PathBuf;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Side;
use etcd_syncer_fakes::fake_etcd::MEMBER;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::snapshot;
use etcd_syncer_moves::rejoin::RejoinReport;

use super::contents::{differences, flaw_as_standby, has_checkpoint, has_key, is_lock, of_tenant};
use crate::clients::{self, Habit};
use crate::process::Process;
use crate::scenario::Verb;
use crate::world::World;

/// Called when the preflight has passed. A client writes to the old primary during the prompt.
pub(crate) fn confirmed(process: &Process) {
    let world = &process.world;
    if world.streams().iter().any(|stream| has_checkpoint(&world.primary(), stream)) {
        return;
    }
    if world.scenario.clients_stay && world.state().running_commands == 1 {
        clients::write_to_all_streams(world);
    }
    record_lost_keys(world);
    for lock in clients::locks(world) {
        // A forced failback may just have revoked the lease, which its client does not know yet.
        let has_lease = world.primary().granted_ttl(lock.lease).is_some();
        let is_ignored =
            has_lease && lock.is_held_on_old_primary() && process.verb == Some(Verb::FAILBACK);
        require!(world, !is_ignored, "a failback ignores the client that holds {}", lock.key);
    }
}

fn record_lost_keys(world: &World) {
    let history = &mut *world.history();
    for (stream, opening) in &history.openings {
        let old = opening.replicated_keys(&world.primary().store.keys, stream);
        let moved = world.standby().store.keys_at(opening.revision);
        let moved = opening.replicated_keys(&moved, stream);
        let lost = differences(&old, &moved).into_iter();
        history.lost_keys.extend(lost.filter(|key| !is_lock(key)));
    }
}

pub(super) fn failed(process: &Process, error: &Fatal) {
    let world = &process.world;
    leaves_only_saved_databases(world);
    if error.message.id() == Some("clients-left-behind") {
        let locks = clients::locks(world);
        let mut stayed = locks.iter().filter(|lock| lock.habit == Habit::Stays);
        let is_named = stayed.any(|lock| error.message.contains(&lock.key));
        require!(world, is_named, "a failback refuses, and names no client that has stayed");
        require!(world, process.verb == Some(Verb::FAILBACK), "a failback ignores --force");
        return;
    }
    let history = world.history();
    require!(world, !history.incidents.is_empty(), "a failback failed without a fault");
    let mut lost_calls = history.incidents.iter().filter(|injected| injected.fault.is_of_network());
    let is_reachable = lost_calls.all(|call| world.side(call.site) == Side::Standby);
    if is_reachable && process.notes().has_unfrozen {
        let old = world.primary();
        let is_safe =
            old.is_frozen() || world.streams().iter().any(|stream| has_checkpoint(&old, stream));
        require!(world, is_safe, "split brain: a failed failback leaves the old primary writable");
    }
}

pub(super) fn succeeded(process: &Process, report: &RejoinReport) {
    let world = &process.world;
    leaves_only_saved_databases(world);
    let history = world.history();
    let is_unfrozen = world.primary().alarms.iter().all(|(member, _)| *member == MEMBER);
    require!(world, is_unfrozen || history.has_late_alarm, "rejoined, but with an alarm");
    let RejoinReport { stream, revision, .. } = report;
    if let Some(flaw) = flaw_as_standby(&world.primary(), stream) {
        require!(world, false, "rejoined, but the old primary {flaw}");
    }
    let is_guarded = has_key(&world.standby(), reserved::guard_key(stream));
    require!(world, !is_guarded, "rejoined, but the guard is not released");
    // An instance of the new direction may have continued already.
    let copy = of_tenant(&world.primary().store.keys, stream);
    let store = &world.standby().store;
    let is_copy_of = |at| differences(&copy, &of_tenant(&store.keys_at(at), stream)).is_empty();
    let is_copy = (revision.0..=store.revision).any(is_copy_of);
    require!(world, is_copy, "rejoined, but the keys differ from the new primary's");
    if history.incidents.is_empty() {
        let listed = report.lost.written.iter().chain(&report.lost.deleted);
        let listed: BTreeSet<_> =
            listed.filter(|key| !is_lock(key) && !history.has_kept_stray(key)).cloned().collect();
        let lost = &history.lost_keys;
        require!(
            world,
            listed == *lost,
            "a failback lists the wrong losses: {listed:?}, not {lost:?}"
        );
        let is_needed = !report.lost.is_empty();
        require!(world, is_needed || files(world).is_empty(), "a failback leaves a needless file");
    }
}

/// Called when a failback has succeeded, and no fault is in effect.
pub(crate) fn end(world: &World) {
    let read = |path| snapshot::read(&std::fs::read(path).unwrap()[..]).unwrap();
    let saved = Vec::from_iter(files(world).into_iter().map(read));
    // Clients never delete these keys.
    for key in world.history().lost_keys.iter().filter(|key| key.contains("/key")) {
        let is_saved = saved.iter().any(|database| database.keys.find(key.as_bytes()).is_some());
        require!(world, is_saved, "a failback overwrote a write without saving it: {key}");
    }
    for lock in clients::locks(world).iter().filter(|lock| lock.is_held_on_old_primary()) {
        let has_session = world.primary().granted_ttl(lock.lease).is_some();
        require!(world, !has_session, "a client keeps its lease in the standby: {}", lock.key);
    }
}

fn files(world: &World) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(world.failback_directory()).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn leaves_only_saved_databases(world: &World) {
    for path in files(world) {
        let name = path.file_name().unwrap().to_string_lossy();
        require!(world, name.starts_with("old-primary-"), "a failback leaves a file: {name}");
    }
}
