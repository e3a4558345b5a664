//! The applications: they write keys and hold locks, and move to the standby once it is open, or
//! stay behind. No fault of the network affects them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::fake_etcd::{FakeEtcd, Renewal};
use crate::world::World;

const WRITE_EVERY: Duration = Duration::from_millis(400);
/// How often a client checks where its load balancer routes to.
const ROUTE_EVERY: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub(crate) struct Lock {
    pub(crate) stream: &'static str,
    pub(crate) key: String,
    pub(crate) habit: Habit,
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

pub(crate) fn start(world: &Arc<World>) {
    for stream in world.streams() {
        tokio::spawn(write(Arc::clone(world), stream));
        lock(world, stream, 2, Habit::Moves);
        lock(world, stream, 30, Habit::Moves);
        lock(world, stream, 7, Habit::Dies);
        if world.scenario.clients_stay {
            lock(world, stream, 2, Habit::Stays);
            lock(world, stream, 9, Habit::Stays);
        }
    }
    if world.scenario.has_tenant_without_stream {
        tokio::spawn(write(Arc::clone(world), "other"));
    }
}

/// Writes new keys to the primary, until the standby is open for the tenant.
async fn write(world: Arc<World>, tenant: &'static str) {
    for number in 0.. {
        if world.opened_in(tenant).is_some() {
            return;
        }
        write_once(&world, format!("/{tenant}/key{number}"));
        // Fewer writes during a long outage keep the run fast.
        sleep(WRITE_EVERY * (1 + number / 20)).await;
    }
}

pub(crate) fn write_once(world: &World, key: String) {
    let mut primary = world.primary.lock();
    if primary.is_running && primary.put(&key, "", 0).is_ok() {
        world.state().acknowledged.push(key);
    }
}

/// Takes a lock on the primary, and keeps it.
pub(crate) fn lock(world: &Arc<World>, stream: &'static str, ttl: u64, habit: Habit) {
    let number = world.state().locks.len();
    let (key, lease) = (format!("/{stream}/lock{number:02}"), 100 + number as i64);
    let mut primary = world.primary.lock();
    primary.grant(lease, ttl.cast_signed()).unwrap();
    primary.put(&key, "", lease).unwrap();
    let ttl = Duration::from_secs(ttl);
    world.state().locks.push(Lock {
        stream,
        key,
        habit,
        held_until: Instant::now() + ttl,
    });
    tokio::spawn(hold(Arc::clone(world), number, lease, ttl));
}

/// Renews the lease after a third of its TTL and after moving, as etcd's client does. Gives up once
/// the lease is gone, or could not be renewed for its TTL.
async fn hold(world: Arc<World>, number: usize, lease: i64, ttl: Duration) {
    let mut lock = world.state().locks[number].clone();
    let (mut has_moved, mut due) = (false, Instant::now() + ttl / 3);
    while Instant::now() < lock.held_until {
        sleep(ROUTE_EVERY).await;
        let now = Instant::now();
        if !has_moved && lock.habit != Habit::Stays && world.opened_in(lock.stream).is_some() {
            (has_moved, due) = (true, now);
        }
        let cluster: &FakeEtcd = match has_moved {
            true => &world.standby,
            false => &world.primary,
        };
        if has_moved && lock.habit == Habit::Dies {
            lock.held_until = now;
        } else if now >= due && now < lock.held_until && cluster.lock().is_running {
            match cluster.lock().renew(lease) {
                Renewal::Renewed { .. } => (lock.held_until, due) = (now + ttl, now + ttl / 3),
                Renewal::NotFound => lock.held_until = now,
                Renewal::Hangs => {}
            }
        }
        world.state().locks[number].held_until = lock.held_until;
    }
    tracing::info!("the client has lost {} ({:?})", lock.key, lock.habit);
}
