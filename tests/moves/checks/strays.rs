//! Checks what becomes of a client's writes to the standby. Each is saved and reverted, unless it
//! arrives during the promotion, and the command reports that it was kept.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::base64;

use super::contents::{differences, is_lock, of_tenant, replicated_revision};
use crate::clients::StrayWrite;
use crate::process::Process;
use crate::stray_files;
use crate::world::World;

pub(super) fn note_reading(world: &World) {
    let mut history = world.history();
    if history.openings.is_empty() {
        history.strays.iter_mut().for_each(|stray| stray.is_noticeable = true);
    }
}

/// Called at a stream's opening. Returns the keys whose stray writes may remain, and do.
pub(super) fn are_reverted(world: &World, stream: &str) -> BTreeSet<String> {
    let standby = world.standby();
    let last = replicated_revision(&standby, stream);
    let original = of_tenant(&world.primary().store.keys_at(last), stream);
    let mut wrong = differences(&original, &of_tenant(&standby.store.keys, stream));
    wrong.retain(|key| !is_lock(key));
    let history = world.history();
    let remaining = history.strays.iter().filter(|stray| wrong.contains(&stray.key));
    let kept: BTreeSet<_> = remaining
        .clone()
        .filter(|stray| stray.is_after_fence)
        .map(|stray| stray.key.clone())
        .collect();
    for stray in remaining {
        require!(world, kept.contains(&stray.key), "opened with a stray write: {}", stray.key);
    }
    kept
}

/// Called when a command has succeeded. Only the one that opened the standby can know these keys.
pub(super) fn are_reported(process: &Process, stream: &str) {
    let world = &process.world;
    let history = world.history();
    let opening = &history.openings[stream];
    // A write that overtakes the opening's own request is like a client's first one after it.
    let noticeable = history.strays.iter().filter(|stray| stray.is_noticeable);
    for StrayWrite { key, .. } in noticeable.filter(|_| opening.process == process.id) {
        let is_silent = opening.kept_strays.contains(key) && !history.has_warned_of(key);
        require!(world, !is_silent, "a stray write is kept silently: {key}");
    }
}

/// Called when the standby is open, or when replication has resumed.
pub(crate) fn are_saved(world: &World) {
    let history = world.history();
    if history.strays.is_empty() {
        return;
    }
    let saved = stray_files::read_all(world);
    for stray in history.strays.iter().filter(|stray| !history.has_kept_stray(&stray.key)) {
        let value = stray.value.as_ref().map(|value| base64::encode(value.as_bytes()));
        let is_saved = saved.iter().any(|line| {
            line["key"] == stray.key && line["value_base64"].as_str() == value.as_deref()
        });
        require!(world, is_saved, "a stray write was reverted, but not saved: {}", stray.key);
    }
}
