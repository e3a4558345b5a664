//! Plays what happens to the old primary after a move, while the instances guard it.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::AlarmType;
use etcd_syncer_base::text::Side;
use tokio::time::sleep;

use crate::checks;
use crate::clients::{self, Habit, MEDIUM_TTL};
use crate::commands::{self, Outcome};
use crate::faults::{self, Fault, Incident};
use crate::process::Role;
use crate::scenario::Afterwards;
use crate::world::World;

/// Long enough for a dead client's lease to expire, and for the guard to notice a live one.
const SETTLE: Duration = Duration::from_secs(MEDIUM_TTL + 3);

pub(crate) async fn play(world: &Arc<World>, event: Afterwards) {
    if event != Afterwards::Nothing && !world.history().incidents.is_empty() {
        // The guard needs some renewals to name the locks that an outage has cost.
        sleep(SETTLE).await;
    }
    tracing::info!("afterwards: {event:?}");
    world.history().afterwards = Some(event);
    match event {
        Afterwards::Nothing => {}
        Afterwards::Writable => {
            make_writable(world);
            checks::guard::freezes_promptly(world).await;
        }
        Afterwards::WritableDuringReboot => {
            hinder_instances(world, Fault::Reboot);
            make_writable(world);
        }
        Afterwards::Defragmented => {
            faults::disarm(world, AlarmType::Nospace);
            checks::guard::freezes_promptly(world).await;
        }
        Afterwards::Unreachable => {
            // By now, the guard knows the clients that have stayed.
            sleep(SETTLE / 2).await;
            hinder_instances(world, Fault::SHORT_CUT);
        }
        Afterwards::Restarts => {
            for _ in 0..6 {
                sleep(Duration::from_secs(4)).await;
                hinder_instances(world, Fault::RestartPrimary);
            }
            checks::locks::those_of_dead_clients_have_ended(world);
        }
        Afterwards::Rebuilt => {
            rebuild(world);
            repeat_command(world).await;
        }
        Afterwards::Redirected => repeat_command(world).await,
    }
    world.until_healed().await;
    sleep(SETTLE).await;
    checks::guard::settled(world);
    checks::locks::settled(world);
}

fn hinder_instances(world: &World, fault: Fault) {
    let site = world.site(Side::Primary);
    Incident { fault, caller: Role::Instance, site }.begin(world);
}

fn make_writable(world: &Arc<World>) {
    while !world.primary().accepts_writes() {
        faults::revive_primary(world);
    }
    clients::take_lock(world, world.streams()[0], MEDIUM_TTL, Habit::Stays);
}

fn rebuild(world: &World) {
    clients::stop_those_left_behind(world);
    let mut primary = world.primary();
    let changes = primary.store.changes.clone();
    primary.rebuild();
    for change in
        changes.iter().filter(|stored| stored.version == 1 && stored.key.starts_with(b"/"))
    {
        let key = str::from_utf8(&change.key).unwrap();
        primary.put(key, "another value", 0).unwrap();
    }
    (0..changes.len()).for_each(|_| primary.put("/new", "", 0).unwrap());
}

/// As an operator does to repeat `--on-open`.
async fn repeat_command(world: &Arc<World>) {
    let verb = world.history().commands[0];
    let outcome = Box::pin(commands::run(world, Role::Operator, verb)).await;
    require!(world, matches!(outcome, Outcome::Moved(_)), "{verb:?} cannot be repeated");
}
