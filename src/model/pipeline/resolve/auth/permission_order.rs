//! Grants and revokes the permissions of a role while tracking their stored order, which determines
//! the permission that a later grant replaces.
//!
//! etcd appends a permission and then sorts by key with Go's unstable `sort.Sort`, so the order
//! within one key depends on the Go version that etcd was built with. Up to twelve permissions
//! there are two possible orders; longer lists are not predicted. A key with an uncertain order is
//! marked.

use std::collections::BTreeSet;

use bytes::Bytes;
use itertools::Itertools as _;

use super::state::{Permission, Role};
use crate::pipeline::resolve::error::ResolveProblem;

/// etcd only considers the first permission with the same key: if its range end matches, its type
/// is replaced. Otherwise the new permission is appended, even if that creates a duplicate.
///
/// # Source
/// etcd `server/auth/store.go`, `RoleGrantPermission`.
pub(super) fn grant(role: &mut Role, new: Permission) -> Result<(), ResolveProblem> {
    let same_range = |old: &Permission| old.range_end == new.range_end;
    let first = role.permissions.partition_point(|old| old.key < new.key);
    let after = role.permissions.partition_point(|old| old.key <= new.key);
    let of_key = role.permissions.get(first..after).unwrap_or_default();
    if role.unordered.contains(&new.key) && of_key.iter().any(same_range) {
        return Err(ResolveProblem::Undecided {
            reason: "the role has several permissions for this key in an unknown order",
            hint: None,
        });
    }
    if of_key.first().is_some_and(same_range) {
        role.permissions[first].kind = new.kind;
        return Ok(());
    }
    role.permissions.push(new);
    let marked = sort(&mut role.permissions);
    role.unordered.extend(marked);
    Ok(())
}

/// Removes all permissions for exactly this range, including duplicates. Returns false if there are
/// none.
pub(super) fn revoke(role: &mut Role, key: &Bytes, range_end: &Bytes) -> bool {
    let before = role.permissions.len();
    role.permissions
        .retain(|old| old.key != *key || old.range_end != *range_end);
    let left = role.permissions.iter().filter(|old| old.key == *key);
    if left.count() < 2 {
        role.unordered.remove(key);
    }
    role.permissions.len() < before
}

/// Sorts by key, and returns the keys whose permissions have an uncertain order.
fn sort(permissions: &mut [Permission]) -> BTreeSet<Bytes> {
    let appended = permissions.to_vec();
    permissions.sort_by(|a, b| a.key.cmp(&b.key));
    if permissions.len() > PREDICTED_MAX {
        let pairs = permissions.iter().tuple_windows();
        let tied = pairs.filter(|(a, b)| a.key == b.key && a != b);
        return tied.map(|(a, _)| a.key.clone()).collect();
    }
    let mut shelled = appended;
    shell_pass(&mut shelled);
    shelled.sort_by(|a, b| a.key.cmp(&b.key));
    permissions
        .iter()
        .zip(&shelled)
        .filter(|(permission, other)| permission != other)
        .map(|(permission, _)| permission.key.clone())
        .collect()
}

/// The Shell sort pass that Go before 1.19 runs on a short list before its insertion sort.
fn shell_pass(permissions: &mut [Permission]) {
    for i in SHELL_GAP..permissions.len() {
        if permissions[i].key < permissions[i - SHELL_GAP].key {
            permissions.swap(i - SHELL_GAP, i);
        }
    }
}

const SHELL_GAP: usize = 6;
const PREDICTED_MAX: usize = 12;
