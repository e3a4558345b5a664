//! The applications: they write keys and hold locks, and move to the standby once it is open, or
//! stay behind. No fault of the network affects them.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::text::Side;
use etcd_syncer_fakes::fake_etcd::Renewal;
use tokio::time::{Instant, sleep};

use crate::checks::contents::{has_checkpoint, of_tenant};
use crate::world::{Site, World};

/// The tenant without a stream, which never leaves its cluster.
pub(crate) const OTHER_TENANT: &str = "other";
/// etcd's minimum.
const SHORT_TTL: u64 = 2;
/// The shortest TTL with which the guard waits until it has seen a renewal.
pub(crate) const MEDIUM_TTL: u64 = 7;
const LONG_TTL: u64 = 16;
const WRITE_EVERY: Duration = Duration::from_millis(400);
/// How often a client checks where its load balancer routes to.
const ROUTE_EVERY: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub(crate) struct Lock {
    pub(crate) stream: &'static str,
    pub(crate) key: String,
    pub(crate) lease: i64,
    pub(crate) ttl: Duration,
    pub(crate) habit: Habit,
    pub(crate) taken_at: Instant,
    /// Until when the holder believes that it has the lock.
    pub(crate) held_until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Habit {
    Moves,
    Stays,
    /// The client dies when the standby opens.
    Dies,
}

/// A client's write to the standby.
pub(crate) struct StrayWrite {
    pub(crate) key: String,
    /// `None` for a deletion.
    pub(crate) value: Option<String>,
    /// True if a promotion had begun, whose repair may be over.
    pub(crate) is_after_fence: bool,
    /// True once a command has read the standby in a transaction, as it does to find such writes.
    pub(crate) is_noticeable: bool,
}

impl Lock {
    pub(crate) fn is_held(&self) -> bool {
        self.held_until > Instant::now()
    }

    pub(crate) fn is_held_on_old_primary(&self) -> bool {
        self.habit == Habit::Stays && self.is_held()
    }
}

pub(crate) fn locks(world: &World) -> Vec<Lock> {
    world.state().locks.values().cloned().collect()
}

fn next_serial(world: &World) -> i64 {
    let mut state = world.state();
    state.serial += 1;
    state.serial
}

/// Writes for all tenants, wherever their load balancer routes to.
pub(crate) async fn keep_writing(world: Arc<World>) {
    for round in 0.. {
        for stream in world.streams() {
            write(&world, world.serving(stream), stream, round);
        }
        if world.scenario.has_tenant_without_stream {
            write(&world, Site::A, OTHER_TENANT, round);
        }
        // Fewer writes during a long outage keep the run fast.
        sleep(WRITE_EVERY * (1 + round / 8)).await;
    }
}

/// Creates, overwrites or deletes a key, if the cluster accepts that.
fn write(world: &World, site: Site, tenant: &str, round: u32) {
    let serial = next_serial(world).to_string();
    let mut cluster = world.cluster(site).lock();
    if !cluster.is_running {
        return;
    }
    let _may_be_rejected = match round % 5 {
        0 | 2 => cluster.put(&format!("/{tenant}/key{serial}"), &serial, 0),
        1 | 3 => cluster.put(&format!("/{tenant}/job"), &serial, 0),
        _ => cluster.delete(&format!("/{tenant}/job")),
    };
}

/// Creates a key in the primary for each stream, even if the stream has moved.
pub(crate) fn write_to_all_streams(world: &World) {
    for stream in world.streams() {
        write(world, world.site(Side::Primary), stream, 0);
    }
}

/// Creates, overwrites and deletes a key of the first stream in the standby, unless that is open.
pub(crate) fn write_to_standby(world: &World) {
    let stream = world.streams()[0];
    if world.serving(stream) != world.site(Side::Primary) {
        return;
    }
    let serial = next_serial(world);
    let mut standby = world.standby();
    let is_after_fence = !has_checkpoint(&standby, stream);
    let existing = of_tenant(&standby.store.keys, stream).into_keys();
    let keys = std::iter::once(format!("/{stream}/stray{serial}"))
        .chain(existing.filter(|key| key.contains("/key")));
    let value = format!("stray{serial}");
    for (key, value) in keys.zip([Some(value.clone()), Some(value), None]) {
        let written = match &value {
            Some(value) => standby.put(&key, value, 0),
            None => standby.delete(&key),
        };
        if written.is_ok() {
            tracing::info!("a client writes {key} in the standby, at {}", standby.store.revision);
            world.history().strays.push(StrayWrite {
                key,
                value,
                is_after_fence,
                is_noticeable: false,
            });
        }
    }
}

/// Takes each kind of lock that no client still holds from an earlier move.
pub(crate) fn take_locks(world: &Arc<World>) {
    world.state().locks.retain(|_, lock| lock.is_held());
    let held = locks(world);
    for stream in world.streams() {
        let take = |habit, ttl| {
            let mut own = held.iter().filter(|lock| lock.stream == *stream);
            if !own.any(|lock| lock.habit == habit && lock.ttl.as_secs() == ttl) {
                take_lock(world, stream, ttl, habit);
            }
        };
        take(Habit::Moves, SHORT_TTL);
        take(Habit::Moves, LONG_TTL);
        take(Habit::Dies, MEDIUM_TTL);
        if world.scenario.clients_stay {
            take(Habit::Stays, SHORT_TTL);
            take(Habit::Stays, MEDIUM_TTL);
        }
    }
}

/// Takes a lock on the primary, and keeps it.
pub(crate) fn take_lock(world: &Arc<World>, stream: &'static str, ttl: u64, habit: Habit) {
    let lease = next_serial(world);
    let key = format!("/{stream}/lock{lease:04}");
    world.primary().grant(lease, ttl.cast_signed()).unwrap();
    world.primary().put(&key, "", lease).unwrap();
    let ttl = Duration::from_secs(ttl);
    let taken_at = Instant::now();
    let lock = Lock { stream, key, lease, ttl, habit, taken_at, held_until: taken_at + ttl };
    world.state().locks.insert(lease, lock.clone());
    tokio::spawn(hold(Arc::clone(world), lock));
}

/// Stops the clients that have stayed on the old primary.
pub(crate) fn stop_those_left_behind(world: &World) {
    tracing::info!("the operator stops the clients of the old primary");
    for lock in world.state().locks.values_mut() {
        if lock.is_held_on_old_primary() {
            lock.held_until = Instant::now();
        }
    }
}

/// Renews the lease after a third of its TTL and after moving, as etcd's client does. Gives up once
/// the lease is gone, or could not be renewed for its TTL.
async fn hold(world: Arc<World>, taken: Lock) {
    let mut site = world.site(Side::Primary);
    let mut due = Instant::now() + taken.ttl / 3;
    loop {
        sleep(ROUTE_EVERY).await;
        let now = Instant::now();
        let mut state = world.state();
        let Some(lock) = state.locks.get_mut(&taken.lease).filter(|lock| lock.is_held()) else {
            break;
        };
        if site != world.serving(lock.stream) {
            match lock.habit {
                Habit::Moves => (site, due) = (site.other(), now),
                Habit::Dies => lock.held_until = now,
                Habit::Stays => {}
            }
        }
        let mut cluster = world.cluster(site).lock();
        if now >= due && lock.is_held() && cluster.is_running {
            match cluster.renew(lock.lease) {
                Renewal::Renewed { .. } => {
                    lock.held_until = now + lock.ttl;
                    due = now + lock.ttl / 3;
                }
                Renewal::NotFound => lock.held_until = now,
                Renewal::Hangs => {}
            }
        }
    }
    let Lock { key, habit, ttl, .. } = taken;
    tracing::info!("the client has lost {key} ({habit:?}, {ttl:?})");
}
