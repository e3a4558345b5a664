//! `AuthChange`, the part of a `Change` that covers users, roles and whether auth is enabled.

use std::collections::BTreeMap;

use super::stale_users::StaleUsers;
use super::state::{AuthState, Role, User};
use crate::pipeline::resolve::split_tail::split_tail;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuthChange {
    pub enabled: bool,
    /// Whether `enabled` differs from the previous state. Not stored in the ledger.
    pub toggles: bool,
    pub revision: u64,
    /// `None` for a deleted user.
    pub users: BTreeMap<String, Option<User>>,
    pub roles: BTreeMap<String, Option<Role>>,
    pub stale_users: StaleUsers,
}

impl AuthChange {
    pub fn between(previous: &AuthState, new: &AuthState) -> Self {
        Self {
            toggles: previous.enabled != new.enabled,
            users: differing(&previous.users, &new.users),
            roles: differing(&previous.roles, &new.roles),
            ..new.unchanged()
        }
    }

    /// The number of changed users and roles, plus one if auth was enabled or disabled.
    pub fn count(&self) -> usize {
        self.users.len() + self.roles.len() + usize::from(self.toggles)
    }

    pub(in crate::pipeline::resolve) fn merge(&mut self, later: Self) {
        self.enabled = later.enabled;
        self.revision = later.revision;
        self.toggles |= later.toggles;
        self.users.extend(later.users);
        self.roles.extend(later.roles);
        self.stale_users = later.stale_users;
    }

    pub(in crate::pipeline::resolve) fn split_off(&mut self) -> Option<Self> {
        let mut kept = self.users.len().midpoint(self.roles.len());
        (kept > 0).then(|| Self {
            users: split_tail(&mut self.users, &mut kept),
            roles: split_tail(&mut self.roles, &mut kept),
            stale_users: self.stale_users.clone(),
            ..*self
        })
    }
}

fn differing<T: Clone + PartialEq>(
    previous: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
) -> BTreeMap<String, Option<T>> {
    let names = previous.keys().chain(new.keys());
    names
        .filter(|name| previous.get(*name) != new.get(*name))
        .map(|name| (name.clone(), new.get(name).cloned()))
        .collect()
}

impl AuthState {
    pub(in crate::pipeline::resolve) fn unchanged(&self) -> AuthChange {
        AuthChange { enabled: self.enabled, revision: self.revision, ..AuthChange::default() }
    }

    pub(in crate::pipeline::resolve) fn apply(&mut self, change: &AuthChange) {
        self.enabled = change.enabled;
        self.revision = change.revision;
        set(&mut self.users, &change.users);
        set(&mut self.roles, &change.roles);
    }
}

fn set<T: Clone>(all: &mut BTreeMap<String, T>, changed: &BTreeMap<String, Option<T>>) {
    for (name, new) in changed {
        match new {
            Some(new) => all.insert(name.clone(), new.clone()),
            None => all.remove(name),
        };
    }
}
