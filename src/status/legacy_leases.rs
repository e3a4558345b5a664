//! The legacy field `leases` of `/status`, kept for scripts. It dates from releases in which the
//! standby had leases before its promotion. Pure.

use serde::{Deserialize, Serialize};

/// The primary's leases, which the standby keeps only in its ledger until it is promoted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LeasesPage {
    /// The number of leases in the primary.
    pub held: usize,
    /// Leases still to be revoked in the standby: always 0.
    pub ending: usize,
    /// Leases whose keys are not yet compared: always 0.
    pub unseen: usize,
    /// Leases granted in the primary since this instance started replicating.
    pub granted: u64,
    /// Leases revoked or expired in the primary since then.
    pub revoked: u64,
    /// Keepalives sent to the standby: always 0.
    pub renewed: u64,
    /// Leases that the standby lost: always 0.
    pub lost: u64,
    /// Lost leases that were granted again: always 0.
    pub restored: u64,
    /// The revision at which the standby was last compacted; 0 for never.
    pub compacted: i64,
    /// Why lease operations are delayed: always `None`.
    pub trouble: Option<String>,
}
