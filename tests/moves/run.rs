//! Runs one scenario on a paused clock, and collects its log and its violations.

use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::Level;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::commands::Ending;
use crate::play::play;
use crate::scenario::Scenario;
use crate::schedule::Schedule;
use crate::world::World;
use crate::{clock, operator};

/// In simulated time.
const ENDS_WITHIN: Duration = Duration::from_secs(3600);

pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    /// The calls of the last move or failback.
    pub(crate) schedule: Schedule,
    /// How each command has ended.
    pub(crate) endings: Vec<Ending>,
    pub(crate) violations: Vec<String>,
    /// The log of all processes, with the faults and the violations.
    trace: String,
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
        // Commands leave their files of stray writes in the temporary directory.
        let _is_first = tempfile::env::override_temp_dir(env!("CARGO_TARGET_TMPDIR").as_ref());
        let (directory, trace) = (tempfile::tempdir().unwrap(), Trace::default());
        let level = match std::env::var_os("ETCD_SYNCER_TEST_LOG_CALLS") {
            Some(_) => Level::DEBUG,
            None => Level::INFO,
        };
        let world = clock::runtime(scenario.hook.is_some()).block_on(async {
            let (writer, log) = (trace.clone(), tracing_subscriber::fmt().with_target(false));
            let log = log.with_ansi(false).with_timer(Since(Instant::now()));
            let log = log
                .with_max_level(level)
                .with_writer(move || writer.clone());
            let _logging = tracing::subscriber::set_default(log.finish());
            let (second_operator, verbs) = tokio::sync::mpsc::unbounded_channel();
            let world = World::new(scenario.clone(), directory.path().into(), second_operator);
            tokio::select! {
                biased;
                () = Box::pin(play(&world)) => {}
                () = Box::pin(operator::interfere(&world, verbs)) => unreachable!(),
                () = sleep(ENDS_WITHIN) => require!(world, false, "the scenario does not end"),
            }
            world
        });
        let (mut state, trace) = (world.state(), trace.0.lock().unwrap());
        Self {
            scenario,
            schedule: std::mem::take(&mut state.schedule),
            endings: state.endings.clone(),
            violations: world.violations().clone(),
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
