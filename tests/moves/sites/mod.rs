//! Simulates two named sites through up to six moves: the real commands, and real instances that
//! follow the roles. `play` has the course of a random run, `cases` chosen ones, and `checks` the
//! properties.
//!
//! The source is the watch, which checks a restored primary's history as the real learner does.

mod cases;
mod checks;
mod commands;
mod deleted_keys;
mod learner;
mod network;
mod play;
mod revisions;
mod service;
mod world;

use std::time::Duration;

use self::play::Play;
use self::world::World;
use crate::trace::Trace;
use crate::{clock, random, stray_files};

/// In simulated time.
const ENDS_WITHIN: Duration = Duration::from_secs(7200);

/// Returns the first violation, and prints the log that led to it.
fn run(seed: u64, course: impl AsyncFnOnce(&mut Play<'_>)) -> Option<String> {
    fastrand::seed(seed);
    stray_files::redirect();
    let directory = tempfile::tempdir().unwrap();
    let trace = Trace::default();
    // A real shell makes a run slower.
    let has_hooks = seed.is_multiple_of(16);
    let violation = clock::runtime(has_hooks).block_on(async {
        let _logging = trace.start();
        let world = World::new(seed, directory.path().into(), has_hooks);
        tokio::select! {
            biased;
            () = Box::pin(async { course(&mut Play::begin(&world).await).await }) => {}
            () = Box::pin(service::run_all(&world)) => unreachable!(),
            () = tokio::time::sleep(ENDS_WITHIN) => require!(world, false, "the run does not end"),
        }
        world.violations().first().cloned()
    })?;
    println!("{}FAILED seed {seed}: {violation}", trace.text());
    Some(format!("seed {seed}: {violation}"))
}

fn run_randomly(seed: u64) -> Option<String> {
    run(seed, async |play| play.random_moves().await)
}

#[test]
fn changing_roles() {
    let violations = Vec::from_iter(random::seeds(0..24).filter_map(run_randomly));
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn a_lost_request_does_not_hide_a_restored_primary() {
    assert_eq!(run_randomly(4059), None);
}

#[test]
fn no_instance_writes_to_either_of_two_standbys() {
    assert_eq!(run_randomly(575), None);
    assert_eq!(run_randomly(4888), None);
}
