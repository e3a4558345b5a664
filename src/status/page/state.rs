//! The states of a stream, and how the status presents each. Pure.

use serde::{Deserialize, Serialize};
use strum::{EnumIter, IntoEnumIterator as _, IntoStaticStr};

use super::archive::ArchivePage;

/// The state of the stream, which all its instances report alike. The order matters for
/// [`State::reported`].
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, EnumIter, IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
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
    /// The primary has no learner, as before `attach` and after `detach`.
    Detached,
    Starting,
    Installing,
    /// The standby has other keys than the primary, for another reason than lag.
    Differs,
    /// A member of the primary differs from the standby and from most other members.
    MemberDiffers,
    Unverified,
    Behind,
    InSync,
    Promoting,
    Promoted,
    SplitBrain,
    /// The sites' records do not show which is the primary.
    RolesUndecided,
    /// The archive of an instance without a standby does not advance.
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

struct Presentation {
    headline: &'static str,
    severity: Severity,
}

impl State {
    /// The states that the active instance reports to the passive ones, the worst first.
    pub fn reported() -> impl Iterator<Item = Self> {
        Self::iter().take_while(|state| *state != Self::Promoting)
    }

    fn presentation(self) -> Presentation {
        use Severity::{Bad, Busy, Good};
        let row = |headline, severity| Presentation { headline, severity };
        match self {
            Self::Halted => row("Halted", Bad),
            Self::Voter => row("Learner is a voter", Bad),
            Self::StandbyFull => row("Standby full", Bad),
            Self::StandbyUnavailable => row("Standby unavailable", Bad),
            Self::PrimaryUnreachable => row("Primary unreachable", Bad),
            Self::PrimaryWithoutQuorum => row("Primary without quorum", Bad),
            Self::Disconnected => row("Disconnected from the primary", Bad),
            Self::Frozen => row("Primary frozen", Bad),
            Self::Detached => row("Learner not attached", Busy),
            Self::Starting => row("Starting", Busy),
            Self::Installing => row("Copying the primary", Busy),
            Self::Differs => row("Standby differs", Bad),
            Self::MemberDiffers => row("A member of the primary differs", Bad),
            Self::Unverified => row("Not verified", Busy),
            Self::Behind => row("Behind", Busy),
            Self::InSync => row("In sync", Good),
            Self::Promoting => row("Promoting", Busy),
            Self::Promoted => row("No standby", Busy),
            Self::RolesUndecided => row("Roles undecided", Bad),
            Self::SplitBrain => row("Split brain", Bad),
            Self::ArchiveFailing => row("Archive failing", Bad),
            Self::Unknown => row("State unknown", Busy),
        }
    }

    /// The name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        self.into()
    }

    pub fn headline(self) -> &'static str {
        self.presentation().headline
    }

    pub(crate) fn is_without_primary(self) -> bool {
        matches!(self, Self::PrimaryUnreachable | Self::PrimaryWithoutQuorum)
    }
}

impl Verdict {
    /// `has_warnings` is true if a failover is at risk, or if the guard reports a problem.
    pub(crate) fn new(state: State, has_warnings: bool, archive: Option<&ArchivePage>) -> Self {
        let Presentation { mut headline, mut severity } = state.presentation();
        if state == State::InSync {
            if let Some(archive) = archive.filter(|archive| !archive.has_standby) {
                headline = "Archiving";
                if has_warnings || archive.warnings().next().is_some() {
                    severity = Severity::Busy;
                }
            } else if has_warnings {
                headline = "In sync, but a failover is at risk";
                severity = Severity::Busy;
            } else if archive.is_some_and(|archive| archive.problem.is_some()) {
                headline = "In sync, but the archive is not";
                severity = Severity::Busy;
            }
        } else if state == State::Promoted && has_warnings {
            severity = Severity::Bad;
        }
        Self { state, severity, headline: headline.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use strum::IntoEnumIterator as _;

    use super::*;

    #[test]
    fn json_and_metrics_use_one_name_and_tolerate_new_ones() {
        for state in State::iter() {
            assert_eq!(serde_json::json!(state), state.name());
        }
        let later: State = serde_json::from_str("\"archiving\"").unwrap();
        assert_eq!(later, State::Unknown);
    }
}
