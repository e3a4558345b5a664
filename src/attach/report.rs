//! The checks of `attach`, each with its result and remedy. Pure.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckOutcome {
    Ok,
    /// It works, and is risky.
    Warning,
    Error,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Check {
    /// In a word or two.
    pub what: &'static str,
    pub outcome: CheckOutcome,
    pub found: String,
    /// None where there is nothing to do, or `found` says it.
    pub remedy: Option<String>,
}

pub(super) struct Checklist<'a> {
    checks: Vec<Check>,
    show: &'a mut dyn FnMut(&Check),
}

impl<'a> Checklist<'a> {
    /// An empty one; `show` hears each check at once.
    pub(super) fn new(show: &'a mut dyn FnMut(&Check)) -> Self {
        let checks = Vec::new();
        Self { checks, show }
    }

    pub(super) fn ok(&mut self, what: &'static str, found: impl ToString) {
        self.note(what, CheckOutcome::Ok, found, None);
    }

    pub(super) fn warning(
        &mut self,
        what: &'static str,
        found: impl ToString,
        remedy: Option<String>,
    ) {
        self.note(what, CheckOutcome::Warning, found, remedy);
    }

    pub(super) fn error(
        &mut self,
        what: &'static str,
        found: impl ToString,
        remedy: Option<String>,
    ) {
        self.note(what, CheckOutcome::Error, found, remedy);
    }

    fn note(
        &mut self,
        what: &'static str,
        outcome: CheckOutcome,
        found: impl ToString,
        remedy: Option<String>,
    ) {
        let check = Check {
            what,
            outcome,
            found: found.to_string(),
            remedy,
        };
        (self.show)(&check);
        self.checks.push(check);
    }

    pub(super) fn has_errors(&self) -> bool {
        let mut checks = self.checks.iter();
        checks.any(|check| check.outcome == CheckOutcome::Error)
    }

    pub(super) fn into_checks(self) -> Vec<Check> {
        self.checks
    }
}
