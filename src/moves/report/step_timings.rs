//! Records the finished steps of a command with their durations, for progress output and the
//! report.

use etcd_syncer_base::text::Message;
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
    pub what: Message,
    pub seconds: f64,
    #[serde(skip)]
    pub kind: StepKind,
}

/// The result of a step that has several possible outcomes.
pub(crate) struct Outcome {
    kind: StepKind,
    id: &'static str,
    what: Message,
}

impl Outcome {
    pub(crate) fn detail(id: &'static str, what: impl Into<Message>) -> Self {
        Self::new(StepKind::Detail, id, what)
    }

    pub(crate) fn warning(id: &'static str, what: impl Into<Message>) -> Self {
        Self::new(StepKind::Warning, id, what)
    }

    fn new(kind: StepKind, id: &'static str, what: impl Into<Message>) -> Self {
        Self { kind, id, what: what.into() }
    }
}

/// Collects finished steps and times each one from the end of the previous step.
pub struct StepLog<'a> {
    since: Instant,
    done: Vec<FinishedStep>,
    show: &'a mut dyn FnMut(&FinishedStep),
}

impl<'a> StepLog<'a> {
    /// Starts timing the first step. `show` is called for each finished step.
    pub fn new(show: &'a mut dyn FnMut(&FinishedStep)) -> Self {
        Self { since: Instant::now(), done: Vec::new(), show }
    }

    pub(crate) fn detail(&mut self, id: &'static str, what: impl Into<Message>) {
        self.record(Outcome::detail(id, what));
    }

    pub(crate) fn progress(&mut self, id: &'static str, what: impl Into<Message>) {
        self.record(Outcome::new(StepKind::Progress, id, what));
    }

    pub(crate) fn warning(&mut self, id: &'static str, what: impl Into<Message>) {
        self.record(Outcome::warning(id, what));
    }

    pub(crate) fn record(&mut self, outcome: Outcome) {
        let Outcome { kind, id, what } = outcome;
        let seconds = self.since.elapsed().as_secs_f64();
        self.since = Instant::now();
        let done = FinishedStep { id, what, seconds, kind };
        (self.show)(&done);
        self.done.push(done);
    }

    /// Returns the steps that have finished since the last call.
    pub(crate) fn has(&self, id: &str) -> bool {
        self.done.iter().any(|step| step.id == id)
    }

    pub(crate) fn take_done(&mut self) -> Vec<FinishedStep> {
        std::mem::take(&mut self.done)
    }
}
