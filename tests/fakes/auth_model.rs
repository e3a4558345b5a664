//! A minimal model of etcd's auth store: its contents, the requests that it rejects, and who can
//! log in. `FakeAuth` is built on it, and `auth_suite` checks it against real etcd.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, FirstPassword, NewPassword};
use etcd_syncer_model::pipeline::resolve::{AuthState, Login, Password, Permission};

/// The user that etcd-syncer logs in as.
pub const SYNCER_USER: &str = "etcd-syncer";

/// A user's password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredPassword {
    /// A password that no one knows.
    Random,
    /// etcd-syncer's own password.
    Ours,
    /// The password with this hash.
    Hash(Bytes),
    /// This cleartext password.
    Clear(Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// `None` for a user created without a password, which can never log in with one.
    pub password: Option<StoredPassword>,
    pub roles: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Model {
    /// The user that etcd-syncer is logged in as.
    pub ours: &'static str,
    pub enabled: bool,
    pub supports_hashes: bool,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl Model {
    pub fn new(supports_hashes: bool) -> Self {
        Self {
            ours: SYNCER_USER,
            enabled: false,
            supports_hashes,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }

    /// Whether etcd-syncer's user can log in and has all permissions.
    pub fn allows_syncer(&self) -> bool {
        !self.enabled || self.is_root_with(self.ours, &StoredPassword::Ours)
    }

    fn is_root_with(&self, name: &str, stored: &StoredPassword) -> bool {
        self.users.get(name).is_some_and(|user| {
            user.password.as_ref() == Some(stored) && user.roles.contains("root")
        })
    }

    /// Applies a call as etcd would, or returns etcd's error message.
    pub fn change(&mut self, call: &AuthCall) -> Result<(), &'static str> {
        if !self.allows_syncer() {
            return Err("authentication failed, invalid user ID or password");
        }
        match call {
            AuthCall::Enable => return self.enable(),
            AuthCall::Disable => self.enabled = false,
            AuthCall::AddUser { name, first } => return self.add_user(name, *first),
            AuthCall::DeleteUser { name } => {
                if self.enabled && name == "root" {
                    return Err("invalid auth management");
                }
                self.users.remove(name).ok_or("user name not found")?;
            }
            AuthCall::SetPassword { name, password } => return self.store_password(name, password),
            AuthCall::GrantRole { user, role } => {
                let exists = role == "root" || self.roles.contains_key(role);
                let user = self.users.get_mut(user).ok_or("user name not found")?;
                if !exists {
                    return Err("role name not found");
                }
                user.roles.insert(role.clone());
            }
            AuthCall::RevokeRole { user, role } => {
                if self.enabled && user == "root" && role == "root" {
                    return Err("invalid auth management");
                }
                let user = self.users.get_mut(user).ok_or("user name not found")?;
                if !user.roles.remove(role) {
                    return Err("role is not granted to the user");
                }
            }
            AuthCall::AddRole { name } => {
                if self.roles.contains_key(name) {
                    return Err("role name already exists");
                }
                self.roles.insert(name.clone(), Vec::new());
            }
            AuthCall::DeleteRole { name } => return self.delete_role(name),
            AuthCall::GrantPermission { role, permission } => {
                return self.grant(role, permission);
            }
            AuthCall::RevokePermission { role, key, range_end } => {
                let list = self.roles.get_mut(role).ok_or("role name not found")?;
                let before = list.len();
                list.retain(|old| (&old.key, &old.range_end) != (key, range_end));
                if list.len() == before {
                    return Err("permission is not granted to the role");
                }
            }
        }
        Ok(())
    }

    fn enable(&mut self) -> Result<(), &'static str> {
        let root = self.users.get("root").ok_or("root user does not exist")?;
        if !root.roles.contains("root") {
            return Err("root user does not have root role");
        }
        self.enabled = true;
        Ok(())
    }

    fn add_user(&mut self, name: &str, first: FirstPassword) -> Result<(), &'static str> {
        if self.users.contains_key(name) {
            return Err("user name already exists");
        }
        let stored = match first {
            FirstPassword::Random => Some(StoredPassword::Random),
            FirstPassword::OwnUser => Some(StoredPassword::Ours),
            FirstPassword::NoPassword => None,
        };
        let roles = BTreeSet::new();
        self.users.insert(name.to_owned(), User { password: stored, roles });
        Ok(())
    }

    fn store_password(&mut self, name: &str, password: &NewPassword) -> Result<(), &'static str> {
        let user = self.users.get_mut(name).ok_or("user name not found")?;
        let stored = match password {
            NewPassword::Random => StoredPassword::Random,
            NewPassword::OwnUser => StoredPassword::Ours,
            NewPassword::Hash(hash) => {
                assert!(self.supports_hashes, "an empty password for {name}");
                StoredPassword::Hash(hash.expose().clone())
            }
            NewPassword::Clear(clear) => StoredPassword::Clear(clear.expose().clone()),
        };
        // etcd never sets a password for a user that was created without one.
        user.password = user.password.is_some().then_some(stored);
        Ok(())
    }

    fn delete_role(&mut self, name: &str) -> Result<(), &'static str> {
        if self.enabled && name == "root" {
            return Err("invalid auth management");
        }
        self.roles.remove(name).ok_or("role name not found")?;
        for user in self.users.values_mut() {
            user.roles.remove(name);
        }
        Ok(())
    }

    fn grant(&mut self, role: &str, new: &Permission) -> Result<(), &'static str> {
        let end = &new.range_end;
        if new.key.is_empty() || !(end.is_empty() || end.as_ref() == [0] || new.key < end) {
            return Err("invalid auth management");
        }
        let list = self.roles.get_mut(role).ok_or("role name not found")?;
        let at = list.iter().position(|old| old.key >= new.key);
        if let Some(old) = at.and_then(|at| list.get_mut(at))
            && (&old.key, &old.range_end) == (&new.key, &new.range_end)
        {
            old.kind = new.kind;
            return Ok(());
        }
        list.push(new.clone());
        list.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(())
    }

    /// Describes each difference from the primary's auth state, ignoring etcd-syncer's own user.
    pub fn differences(&self, wanted: &AuthState) -> Vec<String> {
        let mut found = Vec::new();
        if self.enabled != wanted.is_enabled() {
            found.push(format!("enabled: {}", self.enabled));
        }
        let names: BTreeSet<&String> = self.users.keys().chain(wanted.users().keys()).collect();
        for name in names.into_iter().filter(|name| *name != self.ours) {
            let goal = wanted.users().get(name).map(|user| User {
                password: stored_password(user),
                roles: user.roles.iter().cloned().collect(),
            });
            if self.users.get(name) != goal.as_ref() {
                let have = self.users.get(name);
                found.push(format!("user {name}: {have:?} for {goal:?}"));
            }
        }
        let names: BTreeSet<&String> = self.roles.keys().chain(wanted.roles().keys()).collect();
        // etcd cannot delete role root while auth is enabled.
        let is_left = |name: &&String| *name == "root" && !wanted.roles().contains_key(*name);
        for name in names.into_iter().filter(|name| !(self.enabled && is_left(name))) {
            let have = self.roles.get(name).map(|list| effective_permissions(list));
            let goal = wanted.roles().get(name).map(|r| effective_permissions(r.permissions()));
            if have != goal {
                found.push(format!("role {name}: {have:?} for {goal:?}"));
            }
        }
        found
    }
}

/// The password that the standby should have for this user of the primary.
fn stored_password(user: &etcd_syncer_model::pipeline::resolve::User) -> Option<StoredPassword> {
    match (&user.login, &user.password) {
        (Login::NoPassword, _) => None,
        (_, Password::None) => Some(StoredPassword::Random),
        (_, Password::Hash(hash)) if hash.expose().is_empty() => Some(StoredPassword::Random),
        (_, Password::Hash(hash)) => Some(StoredPassword::Hash(hash.expose().clone())),
        (_, Password::Clear(clear)) => Some(StoredPassword::Clear(clear.expose().clone())),
        (_, Password::Digest(_)) => panic!("what is wanted holds passwords"),
    }
}

/// The set of readable and writable ranges, so that equivalent permission lists compare equal.
fn effective_permissions(list: &[Permission]) -> BTreeSet<(Bytes, Bytes, &'static str)> {
    let mut effective_permissions = BTreeSet::new();
    for permission in list {
        let range = || (permission.key.clone(), permission.range_end.clone());
        let (reads, writes) = match permission.kind {
            0 => (true, false),
            1 => (false, true),
            2 => (true, true),
            _ => (false, false),
        };
        let each = [(reads, "read"), (writes, "write")];
        for (_, right) in each.into_iter().filter(|(given, _)| *given) {
            let (key, range_end) = range();
            effective_permissions.insert((key, range_end, right));
        }
    }
    effective_permissions
}
