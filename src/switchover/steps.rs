//! The finished steps of a command, and how long each took.

use std::time::Instant;

#[derive(Clone, Debug, serde::Serialize)]
pub struct Done {
    pub what: String,
    pub seconds: f64,
}

/// Notes steps with their times.
pub struct Steps<'a> {
    since: Instant,
    done: Vec<Done>,
    show: &'a mut dyn FnMut(&Done),
}

impl<'a> Steps<'a> {
    /// From now on; `show` hears each step that is done.
    #[must_use]
    pub fn new(show: &'a mut dyn FnMut(&Done)) -> Self {
        Self {
            since: Instant::now(),
            done: Vec::new(),
            show,
        }
    }

    pub(super) fn done(&mut self, what: String) {
        let seconds = self.since.elapsed().as_secs_f64();
        self.since = Instant::now();
        let done = Done { what, seconds };
        (self.show)(&done);
        self.done.push(done);
    }

    pub(super) fn into_done(self) -> Vec<Done> {
        self.done
    }
}
