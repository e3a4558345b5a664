//! Selects the users and roles of the primary that a stream replicates (`--users`).

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};

use super::{Name, Names, ROOT, Store, WriteAccess};
use crate::pipeline::resolve::{AuthState, Permission, Role};
use crate::pipeline::scope::Scope;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserSelection {
    #[default]
    All,
    /// The roles whose permissions all lie in the scope, and the users that have such a role.
    Scope,
    None,
}

pub(super) struct Selection {
    /// A selected user still lists all of its roles.
    pub(super) selected: AuthState,
    /// The roles that are left out although some of their permissions lie in the scope.
    pub(super) mixed: Names,
}

impl UserSelection {
    pub(super) fn select(self, auth: &AuthState, scope: &Scope) -> Selection {
        let mut selected = AuthState::new(auth.is_enabled(), auth.revision());
        let mut mixed = Names::new();
        match self {
            Self::All => {
                return Selection { selected: auth.clone(), mixed };
            }
            Self::None => return Selection { selected, mixed },
            Self::Scope => {}
        }
        for (name, role) in auth.roles().iter().filter(|(name, _)| *name != ROOT) {
            // The primary may be the standby of another stream.
            let permissions = WriteAccess::Granted.apply(role.permissions());
            let renamed: Vec<_> =
                permissions.iter().map(|permission| in_standby(permission, scope)).collect();
            if renamed.iter().all(Option::is_none) {
                continue;
            }
            let Some(renamed) = renamed.into_iter().collect::<Option<Vec<_>>>() else {
                mixed.insert(Name::Role(name.clone()));
                continue;
            };
            let sorted =
                renamed.into_iter().flatten().sorted_by_key(|permission| permission.key.clone());
            selected.insert_role(name.clone(), Role::new(sorted.collect()));
        }
        for (name, user) in auth.users().iter().filter(|(name, _)| *name != ROOT) {
            if user.roles.iter().any(|role| selected.roles().contains_key(role)) {
                selected.insert_user(name.clone(), user.clone());
            }
        }
        Selection { selected, mixed }
    }
}

/// The users of the primary that have access to keys in `scope` through a role that they lack in
/// the standby.
pub fn users_without_access(auth: &AuthState, standby: &Store, scope: &Scope) -> BTreeSet<String> {
    let is_in_scope = |permission: &Permission| {
        let range = KeyRange::of_request(&permission.key, &permission.range_end);
        range.is_some_and(|range| !scope.ranges_to_standby(&range).is_empty())
    };
    let has_access = |name: &&String| {
        let permissions = auth.roles().get(*name).map_or(&[][..], Role::permissions);
        *name == ROOT || WriteAccess::Granted.apply(permissions).iter().any(is_in_scope)
    };
    let users = auth.users().iter().filter(|(name, user)| {
        let is_held = |role| standby.users.get(*name).is_some_and(|held| held.contains(role));
        !standby.is_root(name) && !user.roles.iter().filter(has_access).all(is_held)
    });
    users.map(|(name, _)| name.clone()).collect()
}

/// The permission for the same keys in the standby. `None` unless all of them are in the scope.
fn in_standby(permission: &Permission, scope: &Scope) -> Option<Vec<Permission>> {
    let range = KeyRange::of_request(&permission.key, &permission.range_end)?;
    let mut outside = RangeSet::from_iter([range.clone()]);
    scope.parts().for_each(|(part, _)| outside.remove(part));
    let renamed = scope.ranges_to_standby(&range).into_iter().map(|range| Permission {
        kind: permission.kind,
        key: range.start().clone(),
        range_end: range.request_end(),
    });
    outside.is_empty().then(|| renamed.collect())
}
