//! Everything besides the state that decides how a member applies an entry.

use super::alarm::Layers;
use super::version_rules::Rules;

/// One way in which a member can apply an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Way {
    pub(super) rules: Rules,
    pub(super) layers: Layers,
    pub(super) view: Applier,
    /// Overrides whether the user has the root role, for a member that reads a stale user record.
    pub(super) root: Option<bool>,
    /// The result to assume for a check that is `ResolveProblem::Unpredictable`.
    pub(super) passes: Option<bool>,
}

/// Which member applies an entry. Up to 3.6, members that did not propose a Txn drop its top-level
/// Ranges before any check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Applier {
    Proposer,
    Others,
}
