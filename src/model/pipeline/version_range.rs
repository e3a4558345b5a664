//! A range of etcd versions, as tracked for each entry and stored in the checkpoint. Pure.

use etcd_syncer_base::etcd::version::Version;

/// An inclusive range of etcd versions that members run or ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionRange {
    pub lowest: Version,
    pub highest: Version,
}

impl VersionRange {
    pub fn exactly(version: Version) -> Self {
        Self { lowest: version, highest: version }
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self { lowest: self.lowest.min(other.lowest), highest: self.highest.max(other.highest) }
    }
}
