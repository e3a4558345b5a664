//! Releases of members and their cluster, in headers and in `/version`. Pure.

use std::fmt;

pub use crate::etcd::version::Version;

/// etcd's default for a missing version header.
pub(crate) const ABSENT: Version = Version::new(2, 0, 0);
/// The oldest cluster version that 3.3 to 3.7 work with, and so do we.
pub const OLDEST_CLUSTER: Version = Version::new(3, 0, 0);

/// The version the members of a cluster have agreed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterVersion {
    /// Nothing agreed on yet: the first seconds of a cluster.
    Undecided,
    Decided(Version),
}

impl ClusterVersion {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text == NOT_DECIDED {
            return Some(Self::Undecided);
        }
        Version::parse(text).map(Self::Decided)
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Undecided => f.write_str(NOT_DECIDED),
            Self::Decided(version) => version.fmt(f),
        }
    }
}

/// The content of a `/version` answer, of members and of ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub server: Version,
    /// Version of the cluster, as that server sees it.
    pub cluster: ClusterVersion,
    /// Version of the storage format; since 3.6.
    pub storage: Option<Version>,
}

const NOT_DECIDED: &str = "not_decided";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_has_no_version() {
        let decided = ClusterVersion::Decided(Version::new(3, 5, 0));
        for (text, version) in [
            ("not_decided", ClusterVersion::Undecided),
            ("3.5.0", decided),
        ] {
            assert_eq!(ClusterVersion::parse(text), Some(version));
            assert_eq!(version.to_string(), text);
        }
        assert_eq!(ClusterVersion::parse("3.5"), None);
    }
}
