//! The record of how far a shared stream has determined which keys are its own, after a move or
//! the deletion of a stream's records. Pure.
//!
//! ```text
//! Inheriting --> Undecided --+--> Adopting -------------------+--> Settled
//!                            +--(`--none`, or no key is left)-+
//! ```

use bytes::Bytes;

/// `until` is the cluster's revision when the stream first started, or noticed the deletion. Keys
/// that were written later are not in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnershipRecord {
    /// The stream is taking over the keys that it owned in the former primary.
    Inheriting {
        until: i64,
    },
    /// The owner of some keys is unknown, and an operator must decide.
    Undecided {
        until: i64,
    },
    /// An operator has given those keys to the stream.
    Adopting {
        until: i64,
    },
    Settled,
}

impl OwnershipRecord {
    pub fn until(self) -> Option<i64> {
        match self {
            Self::Inheriting { until } | Self::Undecided { until } | Self::Adopting { until } => {
                Some(until)
            }
            Self::Settled => None,
        }
    }

    pub fn encode(self) -> Bytes {
        match self {
            Self::Inheriting { until } => format!("inheriting {until}").into(),
            Self::Undecided { until } => format!("undecided {until}").into(),
            Self::Adopting { until } => format!("adopting {until}").into(),
            Self::Settled => Bytes::from_static(b"settled"),
        }
    }

    /// `None` for a value that this version does not know.
    pub fn decode(value: &[u8]) -> Option<Self> {
        if value == Self::Settled.encode() {
            return Some(Self::Settled);
        }
        let (step, revision) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        let until = revision.parse().ok()?;
        match step {
            "inheriting" => Some(Self::Inheriting { until }),
            "undecided" => Some(Self::Undecided { until }),
            "adopting" => Some(Self::Adopting { until }),
            _ => None,
        }
    }

    #[cfg(test)]
    pub(super) fn examples() -> [Self; 4] {
        [
            Self::Inheriting { until: 7 },
            Self::Undecided { until: 7 },
            Self::Adopting { until: 7 },
            Self::Settled,
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These values are stored, so later versions must read them too.
    #[test]
    fn the_stored_values_are_fixed() {
        let stored = ["inheriting 7", "undecided 7", "adopting 7", "settled"];
        for (record, value) in OwnershipRecord::examples().into_iter().zip(stored) {
            assert_eq!(record.encode(), value);
            assert_eq!(OwnershipRecord::decode(value.as_bytes()), Some(record));
        }
        for unknown in ["", "adopting", "adopting x", "later 7"] {
            assert_eq!(OwnershipRecord::decode(unknown.as_bytes()), None);
        }
    }
}
