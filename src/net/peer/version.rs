//! The etcd versions of members and of their cluster, as used in peer headers and `/version`. Pure.

use std::fmt;

pub use etcd_syncer_base::etcd::version::Version;

/// The version that etcd assumes when a version header is missing.
pub(crate) const ABSENT: Version = Version::new(2, 0, 0);
/// `MinClusterVersion` of etcd 3.3 to 3.7, which the learner advertises too.
pub const OLDEST_CLUSTER: Version = Version::new(3, 0, 0);

/// The version that the members of a cluster have agreed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterVersion {
    /// Only during the first seconds of a new cluster.
    Undecided,
    Decided(Version),
}

impl ClusterVersion {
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

/// The content of a `/version` response, from a member or from the learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub server: Version,
    /// The cluster version known to that server.
    pub cluster: ClusterVersion,
    /// The storage format version; reported since etcd 3.6.
    pub storage: Option<Version>,
}

const NOT_DECIDED: &str = "not_decided";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undecided_cluster_version_is_parsed_and_printed() {
        let decided = ClusterVersion::Decided(Version::new(3, 5, 0));
        for (text, version) in [("not_decided", ClusterVersion::Undecided), ("3.5.0", decided)] {
            assert_eq!(ClusterVersion::parse(text), Some(version));
            assert_eq!(version.to_string(), text);
        }
        assert_eq!(ClusterVersion::parse("3.5"), None);
    }
}
