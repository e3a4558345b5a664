//! Records the finished steps of a command with their durations, for progress output and the
//! report.

use std::time::Instant;

#[derive(Clone, Debug, serde::Serialize)]
pub struct FinishedStep {
    pub what: String,
    pub seconds: f64,
}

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

    pub(super) fn done(&mut self, what: String) {
        let seconds = self.since.elapsed().as_secs_f64();
        self.since = Instant::now();
        let done = FinishedStep { what, seconds };
        (self.show)(&done);
        self.done.push(done);
    }

    pub(super) fn into_done(self) -> Vec<FinishedStep> {
        self.done
    }
}
