//! Grants and revokes the permissions of a role while tracking their stored order, which determines
//! the permission that a later grant replaces.
//!
//! etcd appends a permission and then sorts by key with Go's unstable `sort.Sort`, so the order
//! within one key depends on the Go version that etcd was built with. Up to twelve permissions
//! there are two possible orders; longer lists are not predicted. A key with an uncertain order is
//! marked.
//!
//! A repeated grant for a marked key may have replaced a permission or added a duplicate. The role
//! then gets a duplicate, which keeps the key marked, and shows that the length is uncertain.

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
pub(super) fn grant(
    role: &mut Role,
    new: Permission,
    reported: Option<&[Permission]>,
) -> Result<(), ResolveProblem> {
    let same_range = |old: &Permission| old.has_same_range(&new);
    if role.unordered.contains(&new.key) && role.permissions.iter().any(same_range) {
        return grant_again(role, &new, reported);
    }
    let first = role.permissions.partition_point(|old| old.key < new.key);
    if role.permissions.get(first).is_some_and(same_range) {
        role.permissions[first].kind = new.kind;
        return Ok(());
    }
    let has_uncertain_length = has_uncertain_length(role);
    role.permissions.push(new);
    let marked = sort(&mut role.permissions);
    role.unordered.extend(marked);
    if has_uncertain_length {
        role.unordered.extend(tied_keys(&role.permissions));
    }
    Ok(())
}

/// Grants a range that the role already has, at a key whose order is unknown. Access is the union
/// of the permissions, so the order matters only if `new` lacks some of the earlier access. Only
/// the permissions that the primary has `reported` can decide that case.
fn grant_again(
    role: &mut Role,
    new: &Permission,
    reported: Option<&[Permission]>,
) -> Result<(), ResolveProblem> {
    let same_range = |old: &&Permission| old.has_same_range(new);
    let is_included = |old: &Permission| [old.kind, Permission::BOTH].contains(&new.kind);
    let granted = match reported {
        Some(reported) => reported.iter().filter(same_range).cloned().collect(),
        None if role.permissions.iter().filter(same_range).all(is_included) => {
            vec![new.clone(), new.clone()]
        }
        None => return Err(ResolveProblem::PermissionOrder),
    };
    role.permissions.retain(|old| !old.has_same_range(new));
    role.permissions.extend(granted);
    role.permissions.sort_by(|a, b| a.key.cmp(&b.key));
    // If the primary has added a duplicate, it has sorted the list again.
    role.unordered.extend(tied_keys(&role.permissions));
    Ok(())
}

/// True if a duplicate in the role may stand for any number of permissions on the primary.
fn has_uncertain_length(role: &Role) -> bool {
    let permissions = role.permissions.iter();
    !permissions
        .filter(|permission| role.unordered.contains(&permission.key))
        .map(|permission| (&permission.key, &permission.range_end))
        .all_unique()
}

/// The keys that have different permissions. `permissions` must be sorted by key.
fn tied_keys(permissions: &[Permission]) -> BTreeSet<Bytes> {
    let pairs = permissions.iter().tuple_windows();
    let tied = pairs.filter(|(a, b)| a.key == b.key && a != b);
    tied.map(|(a, _)| a.key.clone()).collect()
}

/// Removes all permissions for exactly this range, including duplicates. Returns false if there are
/// none.
pub(super) fn revoke(role: &mut Role, key: &Bytes, range_end: &Bytes) -> bool {
    let before = role.permissions.len();
    role.permissions.retain(|old| old.key != *key || old.range_end != *range_end);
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
        return tied_keys(permissions);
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
