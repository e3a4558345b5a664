//! Runs one scenario on a paused clock, and collects its log and its violations.

use std::fmt::Write as _;
use std::time::Duration;

use tokio::time::sleep;

use crate::commands::Ending;
use crate::play::play;
use crate::scenario::Scenario;
use crate::schedule::Schedule;
use crate::trace::Trace;
use crate::world::World;
use crate::{clock, operator, stray_files};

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

impl Run {
    pub(crate) fn of(scenario: Scenario) -> Self {
        fastrand::seed(scenario.seed);
        stray_files::redirect();
        let _reserved = scenario.has_stray_writes().then(stray_files::reserve);
        let directory = tempfile::tempdir().unwrap();
        let trace = Trace::default();
        let world = clock::runtime(scenario.hook.is_some()).block_on(async {
            let _logging = trace.start();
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
        let mut state = world.state();
        Self {
            scenario,
            schedule: std::mem::take(&mut state.schedule),
            endings: state.endings.clone(),
            violations: world.violations().clone(),
            trace: trace.text(),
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
