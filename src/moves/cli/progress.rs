//! Prints the steps of `promote`, `switch` and `drill` to standard error as they finish.

use std::collections::BTreeSet;
use std::io::{self, Write};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::text::{Escape as _, message};
use tokio::time::Instant;

use crate::step_timings::{FinishedStep, StepKind};

/// An internal step is printed if nothing was printed for this many seconds. A slow step logs
/// after 3 s, so a series of steps is never silent for more than 5 s.
const SILENT_SECONDS_MAX: f64 = 2.0;

pub(super) struct StepPrinter {
    connections: Box<Connections>,
    is_verbose: bool,
    /// The duration of the steps since the last printed line.
    seconds: f64,
}

impl StepPrinter {
    pub(super) fn new(is_verbose: bool, connections: &Connections) -> Self {
        Self { connections: Box::new(connections.clone()), is_verbose, seconds: 0.0 }
    }

    /// Prints a step with the time since the previous line, unless the step is internal.
    pub(super) fn print(&mut self, step: &FinishedStep, out: &mut impl Write) -> io::Result<()> {
        self.seconds += step.seconds;
        let is_shown = self.is_verbose || self.seconds >= SILENT_SECONDS_MAX;
        let prefix = match step.kind {
            StepKind::Detail if !is_shown => return Ok(()),
            StepKind::Detail | StepKind::Progress => "",
            StepKind::Warning => "WARNING: ",
        };
        let what = self.connections.rename_options(&step.what);
        let what =
            if self.is_verbose { what.with_id(step.id).to_lines() } else { what.with_hint_lines() };
        let seconds = std::mem::take(&mut self.seconds);
        writeln!(out, "{seconds:>7.2} s  {prefix}{what}")
    }
}

/// The progress of all streams of a command.
pub(super) struct SharedProgress {
    progress: StepPrinter,
    /// Set with `--all-streams`.
    several: Option<ShownSteps>,
}

struct ShownSteps {
    last_at: Instant,
    texts: BTreeSet<String>,
}

impl SharedProgress {
    pub(super) fn new(is_verbose: bool, has_several: bool, connections: &Connections) -> Self {
        Self {
            progress: StepPrinter::new(is_verbose, connections),
            several: has_several
                .then(|| ShownSteps { last_at: Instant::now(), texts: BTreeSet::new() }),
        }
    }

    /// Of several streams, only the first that finishes a step prints it, unless with `--verbose`.
    /// Steps that differ only in their figures count as the same, except for warnings.
    pub(super) fn show(&mut self, stream: &str, step: &FinishedStep) {
        let mut step = step.clone();
        if let Some(shown) = &mut self.several {
            let key = match step.kind {
                StepKind::Warning => step.what.to_string(),
                StepKind::Detail | StepKind::Progress => step.what.replace(char::is_numeric, ""),
            };
            if !shown.texts.insert(key) {
                step.kind = StepKind::Detail;
            }
            step.what = message!["stream ", stream.in_quotes(), ": ", step.what];
            step.seconds =
                std::mem::replace(&mut shown.last_at, Instant::now()).elapsed().as_secs_f64();
        }
        let _ignored = self.progress.print(&step, &mut io::stderr());
    }
}

/// Write errors are ignored, so that a closed terminal does not interrupt a promotion.
pub(super) fn printer(
    is_verbose: bool,
    connections: &Connections,
) -> impl FnMut(&FinishedStep) + use<> {
    let mut progress = StepPrinter::new(is_verbose, connections);
    move |step| {
        let _ignored = progress.print(step, &mut io::stderr());
    }
}
