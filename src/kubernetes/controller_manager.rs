//! Tells from its Lease whether a kube-controller-manager is running. Pure.

use chrono::DateTime;

use crate::content::Content;

const CONTROLLER_MANAGER_LEASE: &[u8] = b"/leases/kube-system/kube-controller-manager";
/// The name under which the runbook takes the Lease.
const PAUSING_HOLDER: &str = "undo";
/// A controller manager renews its Lease every 2 s, and stops after this long without success.
const RENEWED_WITHIN_SECONDS: f64 = 10.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Controllers {
    Running,
    /// The operator holds the Lease.
    Paused,
}

pub fn is_controller_manager_lease(key: &[u8]) -> bool {
    key.ends_with(CONTROLLER_MANAGER_LEASE)
}

impl Controllers {
    /// `now` is in seconds since the Unix epoch. `None` if the Lease shows neither state.
    pub fn of(lease: &[u8], now: f64) -> Option<Self> {
        let lease = Content::of(lease)?;
        let renewed = DateTime::parse_from_rfc3339(lease.text("/spec/renewTime")).ok()?;
        if now - (renewed.timestamp() as f64) < RENEWED_WITHIN_SECONDS {
            return Some(Self::Running);
        }
        (lease.text("/spec/holderIdentity") == PAUSING_HOLDER).then_some(Self::Paused)
    }
}
