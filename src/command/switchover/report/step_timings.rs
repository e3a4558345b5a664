//! Records the finished steps of a command with their durations, for progress output and the
//! report.

use tokio::time::Instant;

/// Decides whether a step is printed without `--verbose`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// An internal step.
    Detail,
    /// A change that matters to the operator, such as the freeze of the primary.
    Progress,
    Warning,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct FinishedStep {
    /// A stable name for the fact that `what` states.
    pub id: &'static str,
    pub what: String,
    pub seconds: f64,
    #[serde(skip)]
    pub kind: StepKind,
}

/// The identifier and the text of a step that has several possible outcomes.
pub(crate) type Outcome = (&'static str, String);

/// Collects finished steps and times each one from the end of the previous step.
pub struct Steps<'a> {
    since: Instant,
    done: Vec<FinishedStep>,
    show: &'a mut dyn FnMut(&FinishedStep),
}

impl<'a> Steps<'a> {
    /// Starts timing the first step. `show` is called for each finished step.
    #[must_use]
    pub fn new(show: &'a mut dyn FnMut(&FinishedStep)) -> Self {
        Self {
            since: Instant::now(),
            done: Vec::new(),
            show,
        }
    }

    pub(crate) fn detail(&mut self, id: &'static str, what: impl Into<String>) {
        self.record(StepKind::Detail, id, what.into());
    }

    pub(crate) fn progress(&mut self, id: &'static str, what: impl Into<String>) {
        self.record(StepKind::Progress, id, what.into());
    }

    pub(crate) fn warning(&mut self, id: &'static str, what: impl Into<String>) {
        self.record(StepKind::Warning, id, what.into());
    }

    fn record(&mut self, kind: StepKind, id: &'static str, what: String) {
        let seconds = self.since.elapsed().as_secs_f64();
        self.since = Instant::now();
        let done = FinishedStep {
            id,
            what,
            seconds,
            kind,
        };
        (self.show)(&done);
        self.done.push(done);
    }

    /// Returns the steps that have finished since the last call.
    pub(crate) fn take_done(&mut self) -> Vec<FinishedStep> {
        std::mem::take(&mut self.done)
    }
}
