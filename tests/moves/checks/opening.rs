//! Checks both clusters at the moment at which a command opens the standby.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::contents::{differences, has_key, is_lock, of_tenant, replicated_revision};
use super::revisions::Outgoing;
use super::strays;
use crate::history::Opening;
use crate::process::Process;
use crate::scenario::Verb;
use crate::world::World;
use crate::{clients, hook};

/// Called when a command queries the primary, or changes the standby. It must query the primary
/// after its last change, so either way it must notice if the primary accepts writes now.
pub(super) fn note_chance_to_notice(process: &Process) {
    let world = &process.world;
    if process.verb.is_some() && world.primary().accepts_writes() {
        process.notes().could_notice_writes_at = Some(Instant::now());
    }
}

pub(super) fn note_query(process: &Process) {
    if process.verb == Some(Verb::Switch) {
        note_chance_to_notice(process);
    } else if process.world.primary().accepts_writes() {
        process.notes().saw_writes_at.get_or_insert_with(Instant::now);
    }
}

pub(super) fn check(process: &Process, stream: &'static str) {
    let world = &process.world;
    let verb = process.verb.expect("only a command opens the standby");
    let is_forced = matches!(verb, Verb::Promote { force: true, .. });
    let is_split = world.primary().accepts_writes();
    // The streams of one command share its last query.
    let sibling =
        world.history().openings.values().find(|recorded| recorded.process == process.id).cloned();
    let is_blind = match sibling {
        Some(sibling) => sibling.is_blind || is_split,
        None => is_split && could_not_know(process),
    };
    require!(world, !is_split || is_forced || is_blind, "split brain: {verb:?} opened the standby");
    require!(world, hook::runs(process).is_empty(), "the hook ran before the opening");
    let kept_strays = strays::are_reverted(world, stream);
    let opening = Opening {
        at: Instant::now(),
        verb,
        process: process.id,
        revision: world.standby().store.revision,
        primary_keys: world.primary().store.keys.clone(),
        is_blind,
        kept_strays,
    };
    if verb == Verb::Switch && !is_blind {
        nothing_is_lost(world, stream, &opening.kept_strays);
    }
    no_revision_misleads(process, stream, &opening);
    locks_have_their_leases(world, stream);
    super::permissions::are_granted(world, &world.standby());
    let mut history = world.history();
    history.pause = history.pause.or(history.frozen_at.map(|at| at.elapsed()));
    history.openings.insert(stream, opening);
}

fn could_not_know(process: &Process) -> bool {
    let history = process.world.history();
    let notes = process.notes();
    let last_chance = notes.could_notice_writes_at.unwrap_or(process.started);
    // A query in the background cannot stop an opening that is already on its way.
    let reaction = Duration::from_millis(500 + 10 * process.world.scenario.delay);
    let has_ignored_it = notes.saw_writes_at.is_some_and(|at| at.elapsed() > reaction)
        && !process.killed.is_cancelled();
    let has_just_returned =
        !has_ignored_it && history.revived_at.is_some_and(|at| at > last_chance);
    // A failover cannot tell a primary that it is cut off from apart from a stopped one, unless an
    // instance is in contact with it.
    let has_witness = !history.was_primary_interrupted && !history.were_instances_hindered();
    let seems_lost = notes.has_missed_primary && !has_witness;
    has_just_returned || seems_lost && process.verb != Some(Verb::Switch)
}

fn nothing_is_lost(world: &World, stream: &str, kept_strays: &BTreeSet<String>) {
    let primary = world.primary();
    let standby = world.standby();
    let [old, new] = [&primary, &standby].map(|cluster| of_tenant(&cluster.store.keys, stream));
    let mut lost = differences(&old, &new);
    // A lease can expire while the opening is on its way. The report must then say so.
    lost.retain(|key| !is_lock(key) && !kept_strays.contains(key));
    require!(world, lost.is_empty(), "a switchover lost {lost:?}");
}

fn no_revision_misleads(process: &Process, stream: &str, opening: &Opening) {
    let world = &process.world;
    let primary = world.primary();
    let standby = world.standby();
    // A primary that is still writable passes any revision, so only its earlier ones count.
    let seen = match primary.accepts_writes() {
        true => process.primary_revision,
        false => primary.store.revision,
    };
    let replicated = match opening.verb == Verb::Switch && !opening.is_blind {
        true => seen,
        false => replicated_revision(&standby, stream),
    };
    let outgoing = Outgoing { store: &primary.store, seen, replicated: Some(replicated) };
    let keys = opening.replicated_keys(&standby.store.keys, stream);
    for breach in outgoing.breaches(opening.revision, keys.values()) {
        require!(world, false, "{breach}");
    }
}

fn locks_have_their_leases(world: &World, stream: &str) {
    let standby = world.standby();
    for lock in clients::locks(world) {
        if lock.stream == stream && has_key(&standby, &lock.key) {
            let lease = standby.store.keys[lock.key.as_bytes()].lease;
            let ttl = standby.granted_ttl(lease).map(i64::unsigned_abs);
            let is_same = lease == lock.lease && ttl == Some(lock.ttl.as_secs());
            require!(world, is_same, "a lock has another lease or TTL: {}", lock.key);
        }
    }
}
