//! How a configuration relates its stream to the clusters. Pure.
//!
//! A flat configuration cannot be treated as two sites: prefixes, shared keys and `--all-streams`
//! all need a fixed direction.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// `--primary-*` and `--standby-*` options. The options decide the roles, the logins belong to
    /// the roles, and a cluster is known by the ID that the stream has recorded. Other streams may
    /// use the same clusters. The standby can be promoted, but the stream is never reversed.
    OneWay,
    /// A file with `sites`. The clusters' records decide the roles, and include each choice of a
    /// primary and each divergence. The cluster at a site's endpoints is that site, even after a
    /// restore, and has its own login. No other configuration uses the two clusters. One service
    /// runs through every move, resync and replacement of the learner.
    Pair,
    /// A file with `sites` and `zookeeper-servers`. The stream writes to whichever site is the
    /// primary, according to the records of the pair's own stream. In each site, it goes one way.
    IntoPrimary,
}

impl Topology {
    pub fn is_pair(self) -> bool {
        self == Self::Pair
    }

    pub fn writes_to_primary(self) -> bool {
        self == Self::IntoPrimary
    }
}
