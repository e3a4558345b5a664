//! Tells from its Lease whether a kube-controller-manager is running. Pure.

use chrono::DateTime;

use crate::content::Content;

const CONTROLLER_MANAGER_LEASE: &[u8] = b"/leases/kube-system/kube-controller-manager";

pub fn is_controller_manager_lease(key: &[u8]) -> bool {
    key.ends_with(CONTROLLER_MANAGER_LEASE)
}

/// When the holder of a Lease has last renewed it, in seconds since the Unix epoch.
pub fn renewal_time(lease: &[u8]) -> Option<i64> {
    let lease = Content::of(lease)?;
    Some(DateTime::parse_from_rfc3339(lease.text("/spec/renewTime")).ok()?.timestamp())
}
