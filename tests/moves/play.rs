//! Plays a scenario's moves and failbacks, in order.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::text::Side;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::faults::{self, Fault, Injection};
use crate::history::History;
use crate::process::Role;
use crate::scenario::{Move, Situation, Start, Verb};
use crate::schedule::Schedule;
use crate::world::World;
use crate::{afterwards, checks, clients, commands, instances, operator};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) async fn play(world: &Arc<World>) {
    if world.scenario.has_auth {
        checks::permissions::set_up(world);
    }
    if world.scenario.start != Start::Together {
        write_history(world);
    }
    instances::start(world);
    sleep(SECOND * (1 + world.scenario.delay as u32 / 10)).await;
    if world.scenario.has_merged {
        merge_revisions(world).await;
    }
    if world.scenario.has_merged || world.scenario.start == Start::CopyWithAnyRevisions {
        checks::replication::has_other_revisions(world).await;
    }
    if world.scenario.has_sites {
        instances::convert_to_sites(world).await;
    }
    for planned in &world.scenario.moves {
        *world.history() = History::default();
        let writing =
            AbortOnDropHandle::new(tokio::spawn(clients::keep_writing(Arc::clone(world))));
        clients::take_locks(world);
        sleep(2 * SECOND).await;
        Box::pin(move_clients(world, planned)).await;
        if world.is_any_open() {
            require!(world, world.are_all_open(), "only some streams are open");
            checks::strays::are_saved(world);
            if let Some(event) = planned.afterwards {
                Box::pin(afterwards::play(world, event)).await;
            }
            match &planned.failback {
                Some(faults) => Box::pin(fail_back(world, faults)).await,
                None => return,
            }
        }
        drop(writing);
        checks::replication::resumes(world).await;
        checks::strays::are_saved(world);
        if !world.violations().is_empty() {
            return;
        }
    }
}

/// Lets the operator pursue a goal under faults, and waits until those are over.
async fn with_faults(world: &Arc<World>, goal: Verb, faults: &[Injection]) {
    world.state().schedule = Schedule::of(faults);
    Box::pin(operator::follow_advice(world, goal)).await;
    // A fault may still hit the guard's first calls.
    sleep(SECOND).await;
    world.state().schedule.is_active = false;
    if world.state().running_commands == 0 {
        world.shorten_cuts(10 * SECOND);
    }
    world.until_healed().await;
}

/// True if the first operator's last command may not have had the last word.
fn needs_cleaning_up(world: &World) -> bool {
    let history = world.history();
    history.is_left_unfinished || history.has_late_alarm
}

async fn move_clients(world: &Arc<World>, planned: &Move) {
    match planned.situation {
        Situation::LostPrimary { .. } => faults::lose_primary(world),
        Situation::LostAfterAbandonedSwitchover { was_aborted } => {
            abandon_switchover(world, was_aborted).await;
            faults::lose_primary(world);
        }
        Situation::Switchover | Situation::FalseAlarm | Situation::Forced { .. } => {}
    }
    with_faults(world, planned.situation.command(), &planned.faults).await;
    let is_lost = !world.primary().is_running;
    let goal = match world.is_any_open() {
        false if is_lost => Situation::FAILOVER.command(),
        false if needs_cleaning_up(world) => Verb::Abort,
        true if needs_cleaning_up(world) && !world.are_all_open() => planned.situation.command(),
        _ => return,
    };
    Box::pin(operator::follow_advice(world, goal)).await;
}

/// Leaves a record in the standby that ends with a freeze, although the primary accepts writes.
async fn abandon_switchover(world: &Arc<World>, is_aborted: bool) {
    world.state().schedule = Schedule::of(&[Fault::Reboot.after("standby-fenced", Side::Standby)]);
    commands::run(world, Role::Operator, Verb::Switch).await;
    if is_aborted {
        commands::run(world, Role::SecondOperator, Verb::Abort).await;
    } else {
        faults::revive_primary(world);
    }
}

async fn fail_back(world: &Arc<World>, faults: &[Injection]) {
    if !world.primary().is_running {
        faults::revive_primary(world);
    }
    std::fs::create_dir(world.failback_directory()).unwrap();
    world.history().begin_failback();
    instances::convert_to_sites(world).await;
    with_faults(world, Verb::FAILBACK, faults).await;
    if needs_cleaning_up(world) {
        Box::pin(operator::follow_advice(world, Verb::FAILBACK)).await;
    }
    checks::failback::end(world);
    std::fs::remove_dir_all(world.failback_directory()).unwrap();
    clients::stop_those_left_behind(world);
    world.reverse();
}

/// Creates many more revisions than a copy needs, and keys at both ends of that history.
fn write_history(world: &World) {
    for stream in world.streams() {
        let names = ["early"].into_iter().chain(["counter"; 20]).chain(["late"]);
        for (value, name) in names.enumerate() {
            world.primary().put(&format!("/{stream}/{name}"), &value.to_string(), 0).unwrap();
        }
    }
    // Otherwise a watch would replay it.
    compact(world);
}

/// Writes a key in a burst that the standby merges, and again after the standby has caught up.
async fn merge_revisions(world: &World) {
    let key = format!("/{}/often", world.streams()[0]);
    let put = |key: &str| world.primary().put(key, "", 0).unwrap();
    (0..600).for_each(|_| put(&key));
    for key in ["/blue/between"; 8].into_iter().chain([key.as_str()]) {
        sleep(Duration::from_millis(300 + 10 * world.scenario.delay)).await;
        put(key);
    }
    sleep(SECOND).await;
    compact(world);
}

fn compact(world: &World) {
    let mut primary = world.primary();
    let revision = primary.store.revision;
    primary.compact(revision).unwrap();
}
