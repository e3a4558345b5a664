//! Checks that an abort or a failback leaves a writable primary with a working standby.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::contents::{differences, flaw_as_standby, of_tenant};
use super::permissions;
use crate::clients;
use crate::world::World;

/// A request that was lost at the end of a cut times out after 5 s. An instance that has stayed then
/// waits for 10 s after a failback, and polls twice a second.
const RESUMES_WITHIN: Duration = Duration::from_secs(17);

/// Called when no fault is in effect.
pub(crate) async fn resumes(world: &World) {
    require!(world, world.primary().alarms.is_empty(), "the primary is left with an alarm");
    clients::write_to_all_streams(world);
    let calls = Duration::from_millis(100 * world.scenario.delay);
    let deadline = Instant::now() + RESUMES_WITHIN + calls;
    let is_writable = || permissions::can_write(&world.standby());
    while (!unreplicated(world).is_empty() || is_writable()) && Instant::now() < deadline {
        sleep(Duration::from_millis(200)).await;
    }
    require!(world, !is_writable(), "the standby's roles can write");
    permissions::are_granted(world, &world.primary());
    require!(world, world.standby().alarms.is_empty(), "the standby is left with an alarm");
    let keys = unreplicated(world);
    require!(world, keys.is_empty(), "replication has not resumed: {keys:?}");
    for stream in world.streams() {
        if let Some(flaw) = flaw_as_standby(&world.standby(), stream) {
            require!(world, false, "in the end, the standby {flaw}");
        }
    }
}

/// Keeps a set-up that is meant to change the keys' revisions from missing its subject.
pub(crate) async fn has_other_revisions(world: &World) {
    let deadline = Instant::now() + RESUMES_WITHIN;
    while !unreplicated(world).is_empty() && Instant::now() < deadline {
        sleep(Duration::from_millis(200)).await;
    }
    let original = of_tenant(&world.primary().store.keys, world.streams()[0]);
    let copy = of_tenant(&world.standby().store.keys, world.streams()[0]);
    let differs = differences(&original, &copy).is_empty() && original != copy;
    require!(world, differs, "the set-up yields no copy with other revisions");
}

fn unreplicated(world: &World) -> BTreeSet<String> {
    let of_stream = |stream: &&str| {
        let original = of_tenant(&world.primary().store.keys, stream);
        differences(&original, &of_tenant(&world.standby().store.keys, stream))
    };
    world.streams().iter().flat_map(of_stream).collect()
}
