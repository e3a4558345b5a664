//! The phases of an instance, and their names in the status. `source::phase` has the transitions
//! between them. Pure.

use etcd_syncer_base::exit::Halt;
use etcd_syncer_base::text::Message;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumIter, IntoEnumIterator as _, IntoStaticStr};

use super::state::State;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Another instance holds the lock; the message says which.
    Waiting(Message),
    /// Looking for this instance in the primary's member list; with the reason for waiting.
    Joining(Message),
    /// Loading the standby's state; with the reason for waiting.
    Contacting(Message),
    Streaming,
    /// Installing a snapshot, or waiting for one; with the reason for waiting.
    Installing(Option<Message>),
    Halted(Halt),
    /// A promotion has ended replication, but the standby does not accept clients yet.
    Promoting,
    Promoted,
}

impl Phase {
    pub fn starting() -> Self {
        Self::Joining("starting".into())
    }

    pub(crate) fn name(&self) -> PhaseName {
        match self {
            Self::Waiting(_) => PhaseName::Waiting,
            Self::Joining(_) => PhaseName::Joining,
            Self::Contacting(_) => PhaseName::Contacting,
            Self::Streaming => PhaseName::Streaming,
            Self::Installing(_) => PhaseName::Installing,
            Self::Halted(_) => PhaseName::Halted,
            Self::Promoting => PhaseName::Promoting,
            Self::Promoted => PhaseName::Promoted,
        }
    }

    pub(crate) fn waiting_for(&self) -> Option<&Message> {
        match self {
            Self::Waiting(reason) | Self::Joining(reason) | Self::Contacting(reason) => {
                Some(reason)
            }
            Self::Installing(reason) => reason.as_ref(),
            Self::Streaming | Self::Halted(_) | Self::Promoting | Self::Promoted => None,
        }
    }

    pub fn is_passive(&self) -> bool {
        matches!(self, Self::Waiting(_))
    }
}

/// A [`Phase`] without its details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display, EnumIter, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum PhaseName {
    Waiting,
    Joining,
    Contacting,
    Installing,
    Streaming,
    Halted,
    Promoting,
    Promoted,
    /// A phase of another etcd-syncer release.
    #[serde(untagged)]
    #[strum(default)]
    Other(String),
}

impl PhaseName {
    /// The phases of this release.
    pub(crate) fn known() -> impl Iterator<Item = Self> {
        Self::iter().filter(|phase| !matches!(phase, Self::Other(_)))
    }

    /// The state of a stream that is not streaming, if nothing more is known.
    pub(crate) fn state(&self) -> State {
        match self {
            Self::Joining | Self::Contacting => State::Starting,
            Self::Installing => State::Installing,
            Self::Halted => State::Halted,
            Self::Promoting => State::Promoting,
            Self::Promoted => State::Promoted,
            Self::Waiting | Self::Streaming | Self::Other(_) => State::Unknown,
        }
    }

    /// The identifier of a reason that has no more specific cause than this phase.
    pub(crate) fn id(&self) -> &'static str {
        self.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_in_json_and_metrics_are_stable() {
        assert_eq!(
            Vec::from_iter(PhaseName::known().map(|phase| phase.id())).join(" "),
            "waiting joining contacting installing streaming halted promoting promoted"
        );
    }

    #[test]
    fn known_and_unknown_phases_round_trip_as_strings() {
        let unknown = PhaseName::Other("draining".to_owned());
        for phase in PhaseName::known().chain([unknown]) {
            let json = serde_json::to_string(&phase).unwrap();
            assert_eq!(json, format!("\"{phase}\""));
            assert_eq!(serde_json::from_str::<PhaseName>(&json).unwrap(), phase);
        }
    }
}
