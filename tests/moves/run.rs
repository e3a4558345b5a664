//! Runs one scenario on a paused clock, from the start of the clusters to the final checks.

use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_client::AlarmAction;
use tokio::time::{Instant, sleep};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::clients::{self, Habit};
use crate::network::{CallKind, Role};
use crate::operator::Outcome;
use crate::scenario::{Aftermath, Scenario, Situation, Verb};
use crate::world::World;
use crate::{checks, instances, operator};

/// Long enough for a dead client's lease to expire, and for the guard to notice a live one.
const SETTLE: Duration = Duration::from_secs(15);

pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    /// The calls of the commands, in order.
    pub(crate) calls: Vec<CallKind>,
    pub(crate) violations: Vec<String>,
    /// The log of all processes, with the faults and the violations.
    pub(crate) trace: String,
}

#[derive(Clone, Default)]
struct Trace(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Trace {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct Since(Instant);

impl FormatTime for Since {
    fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
        write!(writer, "{:8.3}", self.0.elapsed().as_secs_f64())
    }
}

impl Run {
    pub(crate) fn of(scenario: Scenario) -> Self {
        fastrand::seed(scenario.seed);
        let (directory, trace) = (tempfile::tempdir().unwrap(), Trace::default());
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let world = runtime.block_on(async {
            let (writer, log) = (trace.clone(), tracing_subscriber::fmt().with_target(false));
            let log = log.with_ansi(false).with_timer(Since(Instant::now()));
            let log = log.with_writer(move || writer.clone()).finish();
            let _logging = tracing::subscriber::set_default(log);
            let (second_operator, verbs) = tokio::sync::mpsc::unbounded_channel();
            let world = World::new(scenario.clone(), second_operator);
            instances::start(&world, directory.path());
            tokio::select! {
                biased;
                () = Box::pin(play(&world)) => {}
                () = Box::pin(operator::interfere(&world, verbs)) => unreachable!(),
            }
            world
        });
        let (state, trace) = (world.state(), trace.0.lock().unwrap());
        Self {
            scenario,
            calls: state.command_calls.clone(),
            violations: state.violations.clone(),
            trace: String::from_utf8_lossy(&trace).into_owned(),
        }
    }

    pub(crate) fn describe(&self) -> String {
        let mut text = format!("{}\n{:?}\n", self.trace, self.scenario);
        for violation in &self.violations {
            writeln!(text, "{violation}").unwrap();
        }
        text
    }
}

async fn play(world: &Arc<World>) {
    let second = Duration::from_secs(1);
    sleep(second * (1 + world.scenario.delay as u32 / 10)).await;
    if world.scenario.has_merged {
        merge_revisions(world).await;
    }
    clients::start(world);
    sleep(2 * second).await;
    if world.scenario.situation == Situation::LostPrimary {
        tracing::info!("the primary stops");
        world.primary.lock().stop();
    }
    world.state().is_counting = true;
    let watching = tokio::spawn(observe(Arc::clone(world)));
    let situation = world.scenario.situation;
    Box::pin(operator::follow_advice(world, situation.command())).await;
    until_healed(world).await;
    world.state().is_counting = false;
    until_healed(world).await;
    if world.state().is_left_unfinished && world.open_streams() == 0 {
        Box::pin(operator::follow_advice(world, Verb::Abort)).await;
    }
    watching.abort();
    if world.open_streams() > 0 {
        if world.state().faults > 0 && world.scenario.aftermath != Aftermath::Nothing {
            // The guard needs some renewals to name the locks that an outage has cost.
            sleep(SETTLE).await;
        }
        Box::pin(aftermath(world)).await;
    } else {
        for stream in world.streams() {
            clients::write_once(world, format!("/{stream}/last"));
        }
    }
    sleep(SETTLE).await;
    until_healed(world).await;
    checks::end(world);
}

async fn until_healed(world: &World) {
    while !world.is_healed() {
        sleep(Duration::from_secs(1)).await;
    }
}

/// Looks at both clusters after each change.
async fn observe(world: Arc<World>) {
    let mut primary = world.primary.lock().changed.subscribe();
    let mut standby = world.standby.lock().changed.subscribe();
    while checks::at_most_one_is_writable(&world) {
        let is_writable = world.primary.lock().accepts_writes();
        match (is_writable, &mut world.state().pause) {
            (false, (time @ None, _)) | (true, (Some(_), time @ None)) => {
                *time = Some(Instant::now());
            }
            _ => {}
        }
        tokio::select! {
            biased;
            _ = primary.changed() => {}
            _ = standby.changed() => {}
        }
    }
}

/// Writes a key in a burst that the standby merges, and again after the standby has caught up.
async fn merge_revisions(world: &World) {
    let key = format!("/{}/often", world.streams()[0]);
    let put = |key: &str| world.primary.lock().put(key, "", 0).unwrap();
    (0..600).for_each(|_| put(&key));
    for key in ["/blue/between"; 8].into_iter().chain([key.as_str()]) {
        sleep(Duration::from_millis(300 + 10 * world.scenario.delay)).await;
        put(key);
    }
    sleep(Duration::from_secs(1)).await;
    let mut primary = world.primary.lock();
    let revision = primary.store.revision;
    primary.compact(revision).unwrap();
}

async fn aftermath(world: &Arc<World>) {
    let aftermath = world.scenario.aftermath;
    tracing::info!("afterwards: {aftermath:?}");
    match aftermath {
        Aftermath::Nothing => {}
        Aftermath::Writable => {
            {
                let mut primary = world.primary.lock();
                if !primary.is_running {
                    primary.start();
                }
                for (member, kind) in primary.alarms.clone() {
                    primary.alarm(AlarmAction::Deactivate, member, kind);
                }
            }
            clients::lock(world, world.streams()[0], 9, Habit::Stays);
        }
        Aftermath::Restarts => {
            for _ in 0..10 {
                sleep(Duration::from_secs(4)).await;
                world.primary.lock().start();
            }
            checks::dead_locks_have_ended(world);
        }
        Aftermath::Rebuilt => {
            {
                let mut primary = world.primary.lock();
                let changes = primary.store.changes.clone();
                primary.rebuild();
                for change in changes.iter().filter(|change| change.version == 1) {
                    let key = std::str::from_utf8(&change.key).unwrap();
                    primary.put(key, "another value", 0).unwrap();
                }
                (0..changes.len()).for_each(|_| primary.put("/new", "", 0).unwrap());
            }
            repeat_command(world).await;
        }
        Aftermath::Redirected => {
            world.state().is_redirected = true;
            repeat_command(world).await;
        }
    }
}

/// As an operator does to repeat `--on-open`.
async fn repeat_command(world: &Arc<World>) {
    let command = world.scenario.situation.command();
    let outcome = Box::pin(operator::run(world, Role::Operator, command)).await;
    let has_worked = matches!(outcome, Outcome::Moved(_));
    world.require(has_worked, "a command can be repeated", || {
        format!("{command:?}")
    });
}
