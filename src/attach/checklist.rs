//! Collects the results of the checks of `attach`, each with its outcome and remedy, for the
//! command line to print. Pure.

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::text::{Message, ToMessage, message};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CheckOutcome {
    Ok,
    /// Replication would work, but with a risk.
    Warning,
    Error,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct Check {
    /// The name of the check, in a word or two.
    pub(super) what: &'static str,
    pub(super) outcome: CheckOutcome,
    pub(super) found: Message,
    /// `None` if no action is needed, or if `found` already contains the remedy.
    pub(super) remedy: Option<Message>,
}

impl Check {
    fn new(
        what: &'static str,
        outcome: CheckOutcome,
        found: impl ToMessage,
        remedy: Option<Message>,
    ) -> Self {
        Self { what, outcome, found: found.to_message(), remedy }
    }

    pub(super) fn error(
        what: &'static str,
        found: impl ToMessage,
        remedy: Option<Message>,
    ) -> Self {
        Self::new(what, CheckOutcome::Error, found, remedy)
    }

    pub(super) fn is_error(&self) -> bool {
        self.outcome == CheckOutcome::Error
    }
}

/// Separates the messages by semicolons. Each is followed by its own hints.
pub(super) fn joined(messages: &[impl ToMessage]) -> Message {
    messages
        .iter()
        .map(ToMessage::to_message)
        .reduce(|earlier, next| message![earlier, "; ", next])
        .unwrap_or_default()
}

pub(super) struct Checklist<'a> {
    checks: Vec<Check>,
    connections: Connections,
    show: &'a mut dyn FnMut(&Check),
}

impl<'a> Checklist<'a> {
    /// Creates an empty list. `show` is called with each check as it is added.
    pub(super) fn new(connections: Connections, show: &'a mut dyn FnMut(&Check)) -> Self {
        let checks = Vec::new();
        Self { checks, connections, show }
    }

    pub(super) fn ok(&mut self, what: &'static str, found: impl ToMessage) {
        self.note(Check::new(what, CheckOutcome::Ok, found, None));
    }

    pub(super) fn warning(
        &mut self,
        what: &'static str,
        found: impl ToMessage,
        remedy: Option<Message>,
    ) {
        self.note(Check::new(what, CheckOutcome::Warning, found, remedy));
    }

    pub(super) fn error(
        &mut self,
        what: &'static str,
        found: impl ToMessage,
        remedy: Option<Message>,
    ) {
        self.note(Check::error(what, found, remedy));
    }

    /// Returns the value of a series of checks. If the series ended with an error, records that
    /// error and returns `None`.
    pub(super) fn passed<T>(&mut self, result: Result<T, Check>) -> Option<T> {
        result.map_err(|check| self.note(check)).ok()
    }

    fn note(&mut self, mut check: Check) {
        check.found = self.connections.complete(&check.found);
        check.remedy = check.remedy.map(|remedy| self.connections.complete(&remedy));
        (self.show)(&check);
        self.checks.push(check);
    }

    pub(super) fn count(&self) -> usize {
        self.checks.len()
    }

    pub(super) fn has_errors(&self) -> bool {
        self.checks.iter().any(Check::is_error)
    }

    pub(super) fn into_checks(self) -> Vec<Check> {
        self.checks
    }
}
