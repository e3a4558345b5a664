//! Compares the roles of a primary and its read-only standby.

use etcd_syncer_model::pipeline::plan::auth::{Permissions, WriteAccess};
use etcd_syncer_model::pipeline::resolve::Permission;

/// The access that a role with these permissions grants once its cluster is the primary.
pub fn permissions_once_open(listed: &[etcd_client::Permission]) -> Vec<String> {
    let stored = listed.iter().map(|it| Permission {
        kind: it.get_type(),
        key: it.key().to_vec().into(),
        range_end: it.range_end().to_vec().into(),
    });
    let granted = Permissions::of(&WriteAccess::Granted.apply(&Vec::from_iter(stored)));
    granted.iter().map(|permission| format!("{permission:?}")).collect()
}
