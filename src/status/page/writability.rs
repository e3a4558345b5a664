//! Whether a primary that is being replaced, or was replaced, can accept writes. Commands, the
//! guard, the status and the alerts all decide by this state. Pure.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state", content = "reason")]
pub enum Writability {
    Unable(Proof),
    Writable,
    Unknown(Doubt),
}

/// Evidence from the latest query that covers a majority of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// A member has served a linearizable read, and then reported alarms that stop all writes.
    Frozen,
    /// So many voters have no leader that the others are no majority.
    NoQuorum,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Doubt {
    NotQueried,
    /// No member responds, as after the loss of the site or in a network partition.
    Silent,
    /// The members that respond have no quorum, but the others may have one.
    Minority,
    /// A server is running, and its state cannot be determined.
    Unverifiable,
}

impl Default for Writability {
    fn default() -> Self {
        Self::Unknown(Doubt::NotQueried)
    }
}

impl Writability {
    pub const FROZEN: Self = Self::Unable(Proof::Frozen);
    pub const UNVERIFIABLE: Self = Self::Unknown(Doubt::Unverifiable);

    pub fn is_known(self) -> bool {
        !matches!(self, Self::Unknown(_))
    }
}
