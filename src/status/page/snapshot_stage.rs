//! The field `snapshot.stage` of the status page, which is a readable phrase in the JSON. Pure.

use std::fmt;

use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_replica::install::Stage;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum SnapshotStage {
    Receiving,
    Received,
    /// The transfer failed, for this reason.
    Failed(Message),
    /// The transfer was cancelled, for this reason.
    Cancelled(String),
    Installing(Stage),
    /// A stage of another etcd-syncer release.
    Other(String),
}

impl SnapshotStage {
    /// True while the transfer or the installation is in progress.
    pub(crate) fn is_under_way(&self) -> bool {
        match self {
            Self::Receiving | Self::Received => true,
            Self::Failed(_) | Self::Cancelled(_) => false,
            Self::Installing(stage) => *stage != Stage::Done,
            Self::Other(text) => {
                let ended = ["cancelled", "failed", Stage::Done.name()];
                !ended.iter().any(|word| text.starts_with(word))
            }
        }
    }
}

impl ToMessage for SnapshotStage {
    fn to_message(&self) -> Message {
        match self {
            Self::Receiving => message!["receiving"],
            Self::Received => message!["received"],
            Self::Failed(why) => message!["failed: ", why],
            Self::Cancelled(why) => message!["cancelled: ", why],
            Self::Installing(stage) => message![stage.name()],
            Self::Other(text) => message![text],
        }
    }
}

impl fmt::Display for SnapshotStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_message())
    }
}

impl From<String> for SnapshotStage {
    fn from(text: String) -> Self {
        if let Some(why) = text.strip_prefix("failed: ") {
            return Self::Failed(Message::decode(why));
        }
        if let Some(why) = text.strip_prefix("cancelled: ") {
            return Self::Cancelled(why.to_owned());
        }
        let installing = [Stage::Reading, Stage::Replaying, Stage::Writing, Stage::Done];
        let transferring = [Self::Receiving, Self::Received].into_iter();
        let mut stages = transferring.chain(installing.map(Self::Installing));
        let found = stages.find(|stage| stage.to_string() == text);
        found.unwrap_or(Self::Other(text))
    }
}

impl From<SnapshotStage> for String {
    fn from(stage: SnapshotStage) -> Self {
        stage.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::SnapshotStage::{Cancelled, Failed, Installing, Other, Received, Receiving};
    use super::*;

    #[test]
    fn known_and_unknown_stages_round_trip_as_strings() {
        for (text, stage, is_under_way) in [
            ("receiving", Receiving, true),
            ("received", Received, true),
            ("failed: a: b", Failed("a: b".into()), false),
            ("cancelled: a", Cancelled("a".into()), false),
            (Stage::Replaying.name(), Installing(Stage::Replaying), true),
            ("done", Installing(Stage::Done), false),
            ("verifying", Other("verifying".into()), true),
            ("cancelled", Other("cancelled".into()), false),
        ] {
            let json = serde_json::to_value(&stage).unwrap();
            assert_eq!(json, text);
            assert_eq!(stage.is_under_way(), is_under_way, "{text}");
            assert_eq!(serde_json::from_value::<SnapshotStage>(json).unwrap(), stage);
        }
    }
}
