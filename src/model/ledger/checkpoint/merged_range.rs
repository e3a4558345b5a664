//! The range of revisions in which an aligned standby's history differs from the primary's. Pure.
//!
//! A read or a watch at these revisions would mislead a client, so a promotion compacts the standby
//! past them.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pb::checkpointpb;

/// The first and the last merged revision, inclusive. Revisions in between may be exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merged {
    pub first: Revision,
    pub last: Revision,
}

impl Merged {
    /// The range affected by a transaction that takes the standby from the primary's revision
    /// `from` to `to`, and that commits at the standby's revision `at`, which may be lower or
    /// higher.
    pub fn between(from: Revision, to: Revision, at: i64) -> Self {
        Self { first: Revision(at.min(from.0 + 1)), last: Revision(at.max(to.0)) }
    }

    /// The smallest range that contains both ranges.
    #[must_use]
    pub fn union_with(self, other: Option<Self>) -> Self {
        other.map_or(self, |other| Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
        })
    }

    /// The lowest compact revision that hides the range. It is one past the end, because etcd still
    /// serves a watch that starts at the compact revision.
    pub fn required_compaction(self) -> Revision {
        Revision(self.last.0 + 1)
    }

    pub(super) fn encode(self) -> checkpointpb::Merged {
        checkpointpb::Merged { first: self.first.0, last: self.last.0 }
    }

    pub(super) fn decode(record: checkpointpb::Merged) -> Self {
        Self { first: Revision(record.first), last: Revision(record.last) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_covers_the_primary_and_standby_revisions_of_a_change() {
        let range = |at| {
            let merged = Merged::between(Revision(10), Revision(20), at);
            (merged.first.0, merged.last.0)
        };
        assert_eq!([5, 11, 20, 25].map(range), [(5, 20), (11, 20), (11, 20), (11, 25)]);
    }
}
