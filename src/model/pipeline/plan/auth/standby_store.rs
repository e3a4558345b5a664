//! The standby's users and roles as its API reports them, and the effect of each call on them.
//! `reconcile` simulates its plan on this model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{AuthCall, Name, ROOT};
use crate::pipeline::resolve::{AuthState, Login, Password, Permission, Role, User};

/// The part of the standby's auth store that can be read through the API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store {
    /// Whether auth is enabled.
    pub enabled: bool,
    /// Whether all members accept a password hash, which etcd does from 3.5.
    pub accepts_hashes: bool,
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    /// The permissions of each role, sorted by key.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl Store {
    /// Applies a call as the standby would if the call succeeds.
    ///
    /// # Source
    /// etcd `server/auth/store.go`.
    pub fn apply(&mut self, call: &AuthCall) {
        match call {
            AuthCall::Enable => self.enabled = true,
            AuthCall::Disable => self.enabled = false,
            AuthCall::AddUser { name, .. } => {
                self.users.entry(name.clone()).or_default();
            }
            AuthCall::DeleteUser { name } => {
                self.users.remove(name);
            }
            AuthCall::SetPassword { .. } => {}
            AuthCall::GrantRole { user, role } => {
                if let Some(roles) = self.users.get_mut(user) {
                    roles.insert(role.clone());
                }
            }
            AuthCall::RevokeRole { user, role } => {
                if let Some(roles) = self.users.get_mut(user) {
                    roles.remove(role);
                }
            }
            AuthCall::AddRole { name } => {
                self.roles.entry(name.clone()).or_default();
            }
            AuthCall::DeleteRole { name } => {
                self.roles.remove(name);
                for roles in self.users.values_mut() {
                    roles.remove(name);
                }
            }
            AuthCall::GrantPermission { role, permission } => {
                if let Some(permissions) = self.roles.get_mut(role) {
                    grant(permissions, permission);
                }
            }
            AuthCall::RevokePermission { role, key, range_end } => {
                if let Some(permissions) = self.roles.get_mut(role) {
                    permissions.retain(|old| old.key != *key || old.range_end != *range_end);
                }
            }
        }
    }

    pub fn has(&self, name: &Name) -> bool {
        match name {
            Name::User(name) => self.users.contains_key(name),
            Name::Role(name) => self.roles.contains_key(name),
        }
    }

    /// These users and roles as a state without passwords, which is newer than any other.
    pub fn to_state(&self) -> AuthState {
        let mut auth = AuthState::new(self.enabled, u64::MAX);
        for (name, roles) in &self.users {
            let user = User {
                password: Password::None,
                login: Login::Password,
                roles: roles.iter().cloned().collect(),
            };
            auth.insert_user(name.clone(), user);
        }
        for (name, permissions) in &self.roles {
            auth.insert_role(name.clone(), Role::new(permissions.clone()));
        }
        auth
    }

    /// True if `user` has the root role.
    pub fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|roles| roles.contains(ROOT))
    }
}

/// etcd only replaces the first permission of a key. The position of an added permission among
/// those of its key is irrelevant, because plans never rely on that order.
fn grant(permissions: &mut Vec<Permission>, new: &Permission) {
    let first = permissions.partition_point(|old| old.key < new.key);
    if let Some(old) = permissions.get_mut(first)
        && old.has_same_range(new)
    {
        old.kind = new.kind;
        return;
    }
    let after = permissions.partition_point(|old| old.key <= new.key);
    permissions.insert(after, new.clone());
}

/// The effective permissions of a role: for each key and range end, the union of all permissions
/// for that range. Permissions of an undefined type grant nothing and are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions(BTreeMap<(Bytes, Bytes), i32>);

impl Permissions {
    pub fn of(stored: &[Permission]) -> Self {
        let mut union = BTreeMap::new();
        for permission in stored {
            if !matches!(permission.kind, Permission::READ | Permission::WRITE | Permission::BOTH) {
                continue;
            }
            let range = (permission.key.clone(), permission.range_end.clone());
            let kind = union.entry(range).or_insert(permission.kind);
            if *kind != permission.kind {
                *kind = Permission::BOTH;
            }
        }
        Self(union)
    }

    /// The permission type for exactly this range.
    pub fn kind(&self, key: &Bytes, range_end: &Bytes) -> Option<i32> {
        self.0.get(&(key.clone(), range_end.clone())).copied()
    }

    /// One permission per range, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Permission> {
        self.0.iter().map(|((key, range_end), kind)| Permission {
            kind: *kind,
            key: key.clone(),
            range_end: range_end.clone(),
        })
    }
}
