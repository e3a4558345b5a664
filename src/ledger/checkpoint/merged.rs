//! The revisions in which an aligned standby's history is not the primary's. Pure.
//!
//! A read or a watch there would mislead a client, so a promotion compacts them away.

use crate::etcd::ids::Revision;
use crate::etcd::pb::checkpointpb;

/// The first and the last such revision. Exact ones may lie between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merged {
    pub first: Revision,
    pub last: Revision,
}

impl Merged {
    /// For a transaction that takes the standby from the primary's revision `from` to `to`, and
    /// that gets the standby's revision `at`, which may be earlier or later.
    #[must_use]
    pub fn between(from: Revision, to: Revision, at: i64) -> Self {
        Self {
            first: Revision(at.min(from.0 + 1)),
            last: Revision(at.max(to.0)),
        }
    }

    /// The smallest range that holds both.
    #[must_use]
    pub fn with(self, other: Option<Self>) -> Self {
        other.map_or(self, |other| Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
        })
    }

    /// The compaction that hides them: etcd still serves a watch from the compact revision itself.
    #[must_use]
    pub fn hidden_by(self) -> Revision {
        Revision(self.last.0 + 1)
    }

    pub(super) fn encode(self) -> checkpointpb::Merged {
        checkpointpb::Merged {
            first: self.first.0,
            last: self.last.0,
        }
    }

    pub(super) fn decode(record: checkpointpb::Merged) -> Self {
        Self {
            first: Revision(record.first),
            last: Revision(record.last),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_covers_where_a_change_belongs_and_where_it_went() {
        let range = |at| {
            let merged = Merged::between(Revision(10), Revision(20), at);
            (merged.first.0, merged.last.0)
        };
        assert_eq!(
            [5, 11, 20, 25].map(range),
            [(5, 20), (11, 20), (11, 20), (11, 25)]
        );
    }
}
