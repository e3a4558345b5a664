//! What differs between a flat configuration and one with `sites`. Other code reads the property
//! that it depends on, and does not test which of the two it has. Pure.
//!
//! A flat configuration cannot be treated as two sites: prefixes, shared keys and `--all-streams`
//! all need a fixed direction.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The clusters' records decide which one is the primary, so commands and instances read them
    /// before they write. Otherwise the options decide, and `--reverse` exchanges them.
    pub follows_roles: bool,
    /// Each choice of a primary is recorded with its time and the site's name, under a lock. These
    /// records outlast a rejoin and `--forget`. Otherwise the guard's policy is deleted with them.
    pub records_choices: bool,
    /// A site whose history has left the other's is marked, because the roles depend on that.
    pub records_divergence: bool,
    /// The cluster at a site's endpoints is that site, even after it was emptied or restored.
    /// Otherwise it must have the cluster id that the stream has recorded.
    pub identifies_by_name: bool,
    /// No third cluster and no other configuration uses the two clusters, so etcd-syncer's alarms,
    /// learners and users in them are this stream's.
    pub is_exclusive: bool,
    /// Each cluster has its own login, which stays the same in both roles. Otherwise the logins
    /// belong to the roles.
    pub has_login_per_site: bool,
    /// One service runs through every move, resync and replacement of the learner, and its
    /// `fence-primary` applies to each failover. Otherwise the operator restarts the service.
    pub keeps_service_running: bool,
    /// The stream has a source outside the two sites, and writes to whichever is the primary. It
    /// reads the roles from the records of the replication between the sites, and changes none.
    pub writes_to_primary: bool,
}

impl Topology {
    /// `--primary-*` and `--standby-*` options.
    pub const FLAT: Self = Self {
        follows_roles: false,
        records_choices: false,
        records_divergence: false,
        identifies_by_name: false,
        is_exclusive: false,
        has_login_per_site: false,
        keeps_service_running: false,
        writes_to_primary: false,
    };

    /// A file with `sites`.
    pub const SITES: Self = Self {
        follows_roles: true,
        records_choices: true,
        records_divergence: true,
        identifies_by_name: true,
        is_exclusive: true,
        has_login_per_site: true,
        keeps_service_running: true,
        writes_to_primary: false,
    };

    /// A file with `sites` and `zookeeper-servers`. In each site, it is a flat configuration.
    pub const INTO_PRIMARY: Self = Self { writes_to_primary: true, ..Self::FLAT };

    /// The topology of a cluster with this site name.
    pub fn of(site: Option<&str>) -> Self {
        match site {
            Some(_) => Self::SITES,
            None => Self::FLAT,
        }
    }
}
