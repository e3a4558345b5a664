//! The permission checks that etcd runs when it applies an entry. `PermissionCheck` decides which
//! of them a request needs.
//!
//! # Source
//! etcd `server/auth/store.go`, `IsAdminPermitted` and `isOpPermitted`.

use bytes::Bytes;

use super::interval::{self, Interval};
use super::interval_tree::{Ties, Tree};
use super::state::{AuthState, Permission, User};
use crate::pipeline::entry::Header;
use crate::pipeline::resolve::error::NoEffect::{self, Because};
use crate::pipeline::resolve::error::ResolveProblem;
use crate::pipeline::resolve::way::Way;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::pipeline::resolve) enum KeyAccess {
    /// Needed to read keys or to use them in a compare.
    Read,
    /// Needed to put or delete keys.
    Write,
}

impl KeyAccess {
    /// True if a permission of this type grants the access. Undefined types grant nothing.
    fn is_granted_by(self, kind: i32) -> bool {
        match self {
            Self::Read => matches!(kind, Permission::READ | Permission::BOTH),
            Self::Write => matches!(kind, Permission::WRITE | Permission::BOTH),
        }
    }
}

/// The credentials of one entry, checked against the auth store before that entry.
#[derive(Clone, Copy, Debug)]
pub(in crate::pipeline::resolve) struct PermissionCheck<'a> {
    pub(in crate::pipeline::resolve) auth: &'a AuthState,
    pub(in crate::pipeline::resolve) way: &'a Way,
    pub(in crate::pipeline::resolve) header: &'a Header,
}

impl PermissionCheck<'_> {
    /// Checks that the user may change users and roles. etcd does not check the auth revision here.
    pub(in crate::pipeline::resolve) fn admin(&self) -> Result<(), NoEffect> {
        if !self.auth.enabled {
            return Ok(());
        }
        if self.header.username.is_empty() {
            return Err(USER_EMPTY);
        }
        let user = self.auth.users.get(&self.header.username);
        if self.is_root(user) {
            return Ok(());
        }
        Err(user.map_or(Because("user name not found"), |_| DENIED))
    }

    fn is_root(&self, user: Option<&User>) -> bool {
        self.way.root.unwrap_or_else(|| user.is_some_and(User::is_root))
    }

    /// Checks access to a key or range, in etcd's order. Credentials with an auth revision below
    /// the current one are rejected before the root role is considered, so a concurrent auth change
    /// also fails root's writes. A higher revision is accepted.
    pub(in crate::pipeline::resolve) fn keys(
        &self,
        key: &Bytes,
        range_end: &Bytes,
        right: KeyAccess,
    ) -> Result<(), NoEffect> {
        if !self.auth.enabled {
            return Ok(());
        }
        if self.header.auth_revision == 0 {
            return Err(USER_EMPTY);
        }
        if self.header.auth_revision < self.auth.revision {
            return Err(Because("auth revision is old"));
        }
        let user = self.auth.users.get(&self.header.username);
        if self.is_root(user) {
            return Ok(());
        }
        match user {
            Some(user) if self.is_permitted(user, key, range_end, right)? => Ok(()),
            Some(_) | None => Err(DENIED),
        }
    }

    fn is_permitted(
        &self,
        user: &User,
        key: &Bytes,
        range_end: &Bytes,
        right: KeyAccess,
    ) -> Result<bool, ResolveProblem> {
        let wanted = Interval::of(key, range_end);
        // Keep the order in which etcd inserts permissions into its interval tree.
        let roles = || user.roles.iter().filter_map(|name| self.auth.roles.get(name));
        let intervals: Vec<Interval> = roles()
            .flat_map(|role| &role.permissions)
            .filter(|permission| right.is_granted_by(permission.kind))
            .map(Interval::of_permission)
            .collect();
        if wanted.is_regular() && intervals.iter().all(Interval::is_regular) {
            return Ok(interval::cover(&intervals, &wanted));
        }
        if roles().any(|role| !role.unordered.is_empty()) {
            return self.way.passes.ok_or(ResolveProblem::Unpredictable(
                "an inverted range is checked against permissions in an unknown order",
            ));
        }
        let ties = if self.way.rules.permission_ties_by_end { Ties::ByEnd } else { Ties::Right };
        let tree = Tree::build(intervals, ties);
        Ok(if range_end.is_empty() { tree.intersects(&wanted) } else { tree.contains(&wanted) })
    }
}

const USER_EMPTY: NoEffect = Because("user name is empty");
const DENIED: NoEffect = Because("permission denied");
