//! Checks the clients' locks: each has one holder, lasts while that lives, and ends afterwards.

use std::time::Duration;

use etcd_syncer_base::text::Side;
use tokio::time::Instant;

use super::contents::has_key;
use crate::clients::{self, Habit, Lock, MEDIUM_TTL};
use crate::faults::{Fault, Incident};
use crate::instances;
use crate::process::Process;
use crate::scenario::Afterwards;
use crate::world::World;

/// A client that moves learns within this time that its lease is gone.
const GRACE: Duration = Duration::from_millis(250);

/// When the lock's key was last deleted in the standby while it had a lease.
fn expired_at(world: &World, lock: &Lock) -> Option<Instant> {
    let standby = world.standby();
    let changes = standby.store.changes.iter().rev();
    let mut changes = changes.filter(|change| change.key == lock.key.as_bytes());
    let last = changes.next()?;
    let previous = changes.next()?;
    (last.version == 0 && previous.lease != 0).then(|| standby.times[&last.mod_revision])
}

/// A command that can reach the standby keeps all leases alive there, however long it runs.
pub(super) fn were_renewed_by(process: &Process) {
    let world = &process.world;
    let is_harmless = |it: &Incident| match it.fault {
        Fault::KillInstances | Fault::RestartPrimary => true,
        fault => fault.is_of_network() && world.side(it.site) == Side::Primary,
    };
    let history = world.history();
    if history.commands.len() > 1 || !history.incidents.iter().all(is_harmless) {
        return;
    }
    for lock in clients::locks(world) {
        let has_expired = expired_at(world, &lock).is_some();
        require!(world, !has_expired, "a lock expired while {process:?} ran: {}", lock.key);
    }
}

pub(crate) fn those_of_dead_clients_have_ended(world: &World) {
    for Lock { key, habit, .. } in clients::locks(world) {
        let is_orphan = habit == Habit::Dies && has_key(&world.standby(), &key);
        require!(world, !is_orphan, "a lock outlives its client: {key}");
    }
}

/// Called when the last fault is more than a TTL ago.
pub(crate) fn settled(world: &World) {
    if world.history().incidents.is_empty() {
        those_of_dead_clients_have_ended(world);
    }
    for lock in clients::locks(world) {
        if lock.habit != Habit::Dies && !has_key(&world.standby(), &lock.key) {
            missing_lock(world, &lock);
        }
    }
}

fn missing_lock(world: &World, lock: &Lock) {
    let boots_at = world.state().boots_at;
    let history = world.history();
    let Some(opening) = history.openings.get(lock.stream) else {
        return;
    };
    let key = &lock.key;
    // From then on, another client can take the lock in the new primary.
    let free_at = expired_at(world, lock).unwrap_or(opening.at).max(opening.at);
    // The client was not using the old primary while the guard could have seen it.
    let is_late = lock.taken_at > opening.at;
    if history.incidents.is_empty() && !is_late {
        let has_lost_session = lock.habit == Habit::Stays && lock.held_until <= free_at + GRACE;
        let has_timed_out = lock.held_until <= opening.at + GRACE;
        let is_hidden = history.afterwards == Some(Afterwards::Redirected);
        let may_end = has_lost_session || has_timed_out || is_hidden;
        require!(world, may_end, "a lock expired without a fault: {key}");
    }
    // The guard renews a known client's lease for one TTL into an outage.
    let is_bridged = history.afterwards == Some(Afterwards::Unreachable)
        && history.incidents.len() == 1
        && lock.ttl.as_secs() == MEDIUM_TTL;
    require!(world, !(is_bridged && lock.is_held()), "a lock expired in a short outage: {key}");
    if free_at + GRACE >= lock.held_until.min(Instant::now()) {
        return;
    }
    // `guard::exit` has checked that the instances were entitled to exit.
    let is_unseen = is_late && instances::boards(world, lock.stream).is_empty();
    // No process ran when the lock expired, and the primary stopped before one could see a renewal.
    let had_no_witness =
        history.incidents.iter().any(|injected| injected.fault == Fault::LosePrimary)
            && free_at <= boots_at
            && lock.held_until <= boots_at + 2 * lock.ttl;
    let is_named = history.has_warned_of(key);
    require!(
        world,
        is_named || is_unseen || had_no_witness,
        "no warning names a lock with two holders: {key}"
    );
}
