//! Computes the calls that change the permissions of roles.

use std::collections::BTreeSet;

use itertools::Itertools as _;

use super::{AuthCall, Permissions};
use crate::pipeline::resolve::Permission;

/// The prefix of the markers for each type of permission: see `write_access`. No stream's name
/// contains `@`.
pub(super) const MARKERS: [(i32, &[u8]); 2] = [
    (Permission::WRITE, b"-etcd-syncer-meta-/@write/"),
    (Permission::BOTH, b"-etcd-syncer-meta-/@readwrite/"),
];

pub(super) fn is_marker(key: &[u8]) -> bool {
    MARKERS.iter().any(|(_, prefix)| key.starts_with(prefix))
}

/// The calls that turn a role's `stored` permissions into the `wanted` ones, apart from those that
/// etcd would reject. A marker is the first to be granted and the last to be revoked, so that no
/// interruption loses the permission for which it stands.
pub(super) fn permission_calls(
    role: &str,
    stored: &[Permission],
    wanted: &[Permission],
) -> Vec<AuthCall> {
    let range = |permission: &Permission| (permission.key.clone(), permission.range_end.clone());
    let revoke =
        |(key, range_end)| AuthCall::RevokePermission { role: role.to_owned(), key, range_end };
    let goal = Permissions::of(wanted);
    let have = Permissions::of(stored);
    let superfluous = stored.iter().filter(|old| goal.kind(&old.key, &old.range_end).is_none());
    let (old_markers, superfluous): (BTreeSet<_>, BTreeSet<_>) =
        superfluous.map(range).partition(|(key, _)| is_marker(key));
    let mut left = Vec::from_iter(stored.iter().map(range).filter(|it| !superfluous.contains(it)));
    let mut calls = Vec::new();
    let mut changes = Vec::from_iter(superfluous.into_iter().map(revoke));
    // Grant in the primary's order, so that a new role lists its permissions identically.
    for permission in wanted.iter().filter(|it| it.has_valid_range()).unique_by(|it| range(it)) {
        let Permission { key, range_end, .. } = permission;
        let kind =
            goal.kind(key, range_end).filter(|kind| have.kind(key, range_end) != Some(*kind));
        let Some(kind) = kind else {
            continue;
        };
        let list = if is_marker(key) { &mut calls } else { &mut changes };
        let new = range(permission);
        // A grant only replaces the first permission of its key, and the order of several depends
        // on the standby's build. Revoke first unless there is just one.
        if left.contains(&new) && left.iter().filter(|(old, _)| old == key).count() > 1 {
            list.push(revoke(new.clone()));
        }
        left.retain(|old| *old != new);
        left.push(new);
        let permission = Permission { kind, ..permission.clone() };
        list.push(AuthCall::GrantPermission { role: role.to_owned(), permission });
    }
    calls.extend(changes);
    calls.extend(old_markers.into_iter().map(revoke));
    calls
}

/// The first call of each role, then the second of each, and so on. The calls of one round can run
/// concurrently.
pub(super) fn in_rounds(roles: impl Iterator<Item = Vec<AuthCall>>) -> Vec<AuthCall> {
    let numbered = roles.flat_map(|calls| calls.into_iter().enumerate());
    numbered.sorted_by_key(|(round, _)| *round).map(|(_, call)| call).collect()
}
