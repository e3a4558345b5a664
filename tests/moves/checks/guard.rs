//! Checks the instances after a move: what they do to the old primary, and what their status says.
//! docs/development/old-primary.md has the promises.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_syncer_status::{OldPrimaryState, PromotionPage, Writability};
use tokio::time::sleep;

use super::contents::{has_key, is_lock, replicated_revision, tenant_of};
use crate::clients::{self, Habit, MEDIUM_TTL};
use crate::instances::{self, Name};
use crate::scenario::{Afterwards, Verb};
use crate::world::World;

/// How long an instance may take to react to a change of the old primary.
fn reaction_time(world: &World) -> Duration {
    Duration::from_millis(1_000 + 60 * world.scenario.delay)
}

fn is_frozen_if_promised(world: &World) {
    let is_kept_frozen = |stream: &&str| {
        world.history().must_stay_frozen(stream) && !instances::boards(world, stream).is_empty()
    };
    if world.streams().iter().any(is_kept_frozen) {
        let primary = world.primary();
        let is_safe = primary.is_frozen() || !primary.is_running;
        require!(world, is_safe, "split brain: the guard has not frozen the old primary");
    }
}

/// Called when the old primary may just have become writable.
pub(crate) async fn freezes_promptly(world: &World) {
    sleep(reaction_time(world)).await;
    is_frozen_if_promised(world);
}

/// Called when nothing has happened for longer than a TTL.
pub(crate) fn settled(world: &World) {
    if !world.history().is_primary_replaced() {
        is_frozen_if_promised(world);
    }
    // An instance may still have a connection to the real old primary.
    if world.history().afterwards == Some(Afterwards::Redirected) {
        return;
    }
    for stream in world.streams() {
        for board in instances::boards(world, stream) {
            let page = board.facts.promotion.borrow().clone();
            shows_old_primary(world, stream, &page);
            if world.primary().is_running {
                shows_clients(world, stream, &page);
            }
        }
    }
}

/// What the status of one of several streams must show while the old primary accepts writes. It may
/// miss a key that was created and deleted again.
fn state_of_tenant(world: &World, stream: &str, shown: OldPrimaryState) -> OldPrimaryState {
    let moved_at = replicated_revision(&world.standby(), stream);
    let primary = world.primary();
    let mut first_writes = BTreeMap::new();
    for change in &primary.store.changes {
        let is_expiry = change.version == 0 && is_lock(&String::from_utf8_lossy(&change.key));
        if change.mod_revision > moved_at && tenant_of(&change.key) == Some(stream) && !is_expiry {
            first_writes.entry(&change.key).or_insert(change.version);
        }
    }
    let is_hidden =
        first_writes.iter().all(|(key, version)| *version == 1 && !has_key(&primary, key));
    if first_writes.is_empty() || is_hidden && shown == OldPrimaryState::ServesOtherKeys {
        OldPrimaryState::ServesOtherKeys
    } else {
        OldPrimaryState::Writable
    }
}

fn shows_old_primary(world: &World, stream: &str, page: &PromotionPage) {
    let while_writable = match world.streams() {
        [_] => OldPrimaryState::Writable,
        _ => state_of_tenant(world, stream, page.old_primary),
    };
    let primary = world.primary();
    let expected = if world.history().is_primary_replaced() {
        OldPrimaryState::Unknown
    } else if !primary.is_running {
        OldPrimaryState::Unreachable
    } else if primary.is_frozen() {
        OldPrimaryState::Frozen
    } else {
        while_writable
    };
    let is_true = match page.writability {
        Writability::Writable => primary.accepts_writes(),
        Writability::Unable(_) => !primary.accepts_writes(),
        Writability::UNVERIFIABLE => expected == OldPrimaryState::Unknown,
        Writability::Unknown(_) => !primary.is_running,
    };
    require!(world, is_true, "the status wrongly shows {:?}", page.writability);
    let shown = page.old_primary;
    require!(world, shown == expected, "the status shows {shown:?} instead of {expected:?}");
}

fn shows_clients(world: &World, stream: &str, page: &PromotionPage) {
    for lock in clients::locks(world).iter().filter(|lock| lock.stream == stream) {
        let key = &lock.key;
        let listed = page.leases.iter().find(|lease| lease.keys.contains(key));
        if lock.habit != Habit::Stays {
            require!(world, listed.is_none(), "the status lists a client that has left: {key}");
        } else if lock.is_held() && lock.ttl.as_secs() == MEDIUM_TTL {
            let has_expired = !has_key(&world.standby(), key);
            let is_true = listed.is_some_and(|lease| lease.has_expired || !has_expired);
            require!(world, is_true, "the status omits a client or its expiry: {key}");
        }
    }
}

/// Called whenever an instance's status changes.
pub(crate) fn status_changed(world: &World, page: &PromotionPage) {
    let history = world.history();
    if page.old_primary == OldPrimaryState::Writable {
        let is_quiet = history.commands == [Verb::Switch, Verb::FAILBACK]
            && history.afterwards.is_none()
            && world.scenario.has_no_faults();
        require!(world, !is_quiet, "the status reports a failback as a split brain");
    }
}

/// Called when an instance exits by itself.
pub(crate) fn exit(world: &World, name: Name) {
    let history = world.history();
    require!(world, !history.openings.contains_key(name.stream), "an instance exited after a move");
    require!(world, !history.incidents.is_empty(), "an instance exited without a reason");
}
