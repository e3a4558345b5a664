//! The states of a stream, and how the status presents each. Pure.

use serde::{Deserialize, Serialize};

use super::archive::ArchivePage;

/// The state of the stream, which all its instances report alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Halted,
    /// The primary counts the learner as a voter.
    Voter,
    StandbyFull,
    StandbyUnavailable,
    PrimaryUnreachable,
    PrimaryWithoutQuorum,
    /// The primary is running, but nothing arrives from it.
    Disconnected,
    /// A switchover has frozen the primary.
    Frozen,
    Starting,
    Installing,
    /// The standby has other keys than the primary, for another reason than lag.
    Differs,
    Unverified,
    Behind,
    InSync,
    Promoting,
    Promoted,
    SplitBrain,
    /// The sites' records do not show which is the primary.
    RolesUndecided,
    /// Only without a standby.
    ArchiveFailing,
    /// A passive instance has no report from the active one. Also a state of another release.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Good,
    /// Earlier versions report this after a promotion.
    Calm,
    #[default]
    Busy,
    Bad,
}

/// The field `verdict` of the status page. The reason and the next step are in `not_in_sync`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Verdict {
    pub state: State,
    pub severity: Severity,
    pub headline: String,
}

impl State {
    /// Those that the active instance reports to the passive ones, the worst first.
    pub const REPORTED: [Self; 14] = [
        Self::Halted,
        Self::Voter,
        Self::StandbyFull,
        Self::StandbyUnavailable,
        Self::PrimaryUnreachable,
        Self::PrimaryWithoutQuorum,
        Self::Disconnected,
        Self::Frozen,
        Self::Starting,
        Self::Installing,
        Self::Differs,
        Self::Unverified,
        Self::Behind,
        Self::InSync,
    ];

    pub(super) fn all() -> impl Iterator<Item = Self> {
        let local = [
            Self::Promoting,
            Self::Promoted,
            Self::SplitBrain,
            Self::RolesUndecided,
            Self::ArchiveFailing,
        ];
        let known = Self::REPORTED.into_iter().chain(local);
        known.chain([Self::Unknown])
    }

    fn row(self) -> (&'static str, &'static str, Severity) {
        use Severity::{Bad, Busy, Good};
        match self {
            Self::Halted => ("halted", "Halted", Bad),
            Self::Voter => ("voter", "Learner is a voter", Bad),
            Self::StandbyFull => ("standby_full", "Standby full", Bad),
            Self::StandbyUnavailable => ("standby_unavailable", "Standby unavailable", Bad),
            Self::PrimaryUnreachable => ("primary_unreachable", "Primary unreachable", Bad),
            Self::PrimaryWithoutQuorum => ("primary_without_quorum", "Primary without quorum", Bad),
            Self::Disconnected => ("disconnected", "Disconnected from the primary", Bad),
            Self::Frozen => ("frozen", "Primary frozen", Bad),
            Self::Starting => ("starting", "Starting", Busy),
            Self::Installing => ("installing", "Copying the primary", Busy),
            Self::Differs => ("differs", "Standby differs", Bad),
            Self::Unverified => ("unverified", "Not verified", Busy),
            Self::Behind => ("behind", "Behind", Busy),
            Self::InSync => ("in_sync", "In sync", Good),
            Self::Promoting => ("promoting", "Promoting", Busy),
            Self::Promoted => ("promoted", "No standby", Busy),
            Self::RolesUndecided => ("roles_undecided", "Roles undecided", Bad),
            Self::SplitBrain => ("split_brain", "Split brain", Bad),
            Self::ArchiveFailing => ("archive_failing", "Archive failing", Bad),
            Self::Unknown => ("unknown", "State unknown", Busy),
        }
    }

    /// The name in JSON and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.row().0
    }

    #[must_use]
    pub fn headline(self) -> &'static str {
        self.row().1
    }

    pub(super) fn is_without_primary(self) -> bool {
        matches!(self, Self::PrimaryUnreachable | Self::PrimaryWithoutQuorum)
    }
}

impl Verdict {
    /// `has_warnings` is true if a failover is at risk, or if the guard reports a problem.
    pub(super) fn new(state: State, has_warnings: bool, archive: Option<&ArchivePage>) -> Self {
        let (headline, severity) = match (state, has_warnings) {
            (State::InSync, _) if archive.is_some_and(|it| !it.has_standby) => (
                "Archiving",
                if has_warnings || archive.is_some_and(|archive| archive.warning.is_some()) {
                    Severity::Busy
                } else {
                    Severity::Good
                },
            ),
            (State::InSync, false) if archive.is_some_and(|it| it.problem.is_some()) => {
                ("In sync, but the archive is not", Severity::Busy)
            }
            (State::InSync, true) => ("In sync, but a failover is at risk", Severity::Busy),
            (State::Promoted, true) => (state.headline(), Severity::Bad),
            _ => (state.headline(), state.row().2),
        };
        Self {
            state,
            severity,
            headline: headline.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_and_metrics_use_one_name_and_tolerate_new_ones() {
        for state in State::all() {
            assert_eq!(serde_json::json!(state), state.name());
        }
        let later: State = serde_json::from_str("\"archiving\"").unwrap();
        assert_eq!(later, State::Unknown);
    }
}
