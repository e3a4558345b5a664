//! Plans the calls that make the standby's users, roles and permissions match the primary's; the
//! replica executes them. `reconcile` compares the wanted state with the standby's `standby_store`
//! and the passwords in `known_passwords`, instead of replaying the primary's requests. Pure.
//!
//! ```text
//! AuthState (the primary's), KnownPasswords (set so far), Store (as the standby reports it)
//!    --> Plan: calls in an order that is safe to interrupt, and what cannot be replicated
//! ```
//!
//! etcd-syncer logs in to the standby as its own user. That user is never removed, and never loses
//! the root role for longer than one call. A user of the same name on the primary is skipped and
//! reported.
//!
//! etcd reveals neither a password nor whether a user has one, so both are known only if this
//! stream set them: see [`KnownPasswords`]. Any other user is recreated.
//!
//! In a standby that others use too, `tenant_rules` first narrows the wanted state to the names
//! that the stream owns, according to `owners` and `selection`.
//!
//! Permissions are compared by the access that they grant. As in etcd, several permissions of a
//! role for the same range count as their union. `write_access` keeps a standby's roles from
//! writing.

mod known_passwords;
mod names;
mod owners;
mod protection;
mod reconcile;
mod roles;
mod selection;
mod standby_store;
mod tenant_rules;
mod write_access;

pub use crate::pipeline::resolve::ROOT;
pub use known_passwords::KnownPasswords;
pub use names::{Name, Names, list_of_names, names_of};
pub use owners::{Owners, Version};
pub use protection::{
    CannotEnable, StandbyLogin, check_login, check_own_names, is_limited_user, with_auth_enabled,
    with_role_root,
};
pub use reconcile::{AuthNotReplicated, Plan, ReconcileOptions, reconcile};
pub use selection::{UserSelection, users_without_access};
pub use standby_store::{Permissions, Store};
pub use tenant_rules::{Neighbour, Neighbours, Share, Tenant};
pub use write_access::WriteAccess;

use bytes::Bytes;
use etcd_syncer_base::etcd::secret::Secret;

use crate::pipeline::resolve::Permission;

/// One call that changes the standby's auth store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are names of users and roles")]
pub enum AuthCall {
    Enable,
    Disable,
    /// Creates a user without roles.
    AddUser {
        name: String,
        first: FirstPassword,
    },
    DeleteUser {
        name: String,
    },
    SetPassword {
        name: String,
        password: NewPassword,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    /// Creates a role without permissions.
    AddRole {
        name: String,
    },
    /// Deletes a role, and removes it from all users.
    DeleteRole {
        name: String,
    },
    /// Grants a permission to a role, possibly replacing an existing one.
    GrantPermission {
        role: String,
        permission: Permission,
    },
    /// Revokes all of a role's permissions for exactly this range.
    RevokePermission {
        role: String,
        key: Bytes,
        range_end: Bytes,
    },
}

/// The initial password of a new user. It cannot be a hash, because UserAdd always hashes the
/// password field and discards any given hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstPassword {
    /// A long random password that is not stored.
    Random,
    /// The `no_password` option, which cannot be changed later.
    NoPassword,
    /// The password of etcd-syncer's own user.
    OwnUser,
}

/// The new password of an existing user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewPassword {
    /// A long random password that is not stored.
    Random,
    /// The password of etcd-syncer's own user.
    OwnUser,
    /// A bcrypt hash, never empty. Needs etcd 3.5 or later: 3.4 would set an empty password
    /// instead.
    Hash(Secret),
    /// A plaintext password, never empty.
    Clear(Secret),
}

impl AuthCall {
    /// True if this call and `next` can run concurrently: they are of the same kind and for
    /// different users, or for roles in ascending order, so that no series has a role twice.
    pub fn can_run_with(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::AddUser { name, .. }, Self::AddUser { name: other, .. })
            | (Self::SetPassword { name, .. }, Self::SetPassword { name: other, .. })
            | (Self::DeleteUser { name }, Self::DeleteUser { name: other }) => name != other,
            _ => self.changed_role().zip(next.changed_role()).is_some_and(|(a, b)| a < b),
        }
    }

    /// The role that the call creates, or whose permissions it changes.
    pub fn changed_role(&self) -> Option<&str> {
        if let Self::AddRole { name: role }
        | Self::GrantPermission { role, .. }
        | Self::RevokePermission { role, .. } = self
        {
            Some(role)
        } else {
            None
        }
    }

    pub fn kind(&self) -> &'static str {
        match self {
            Self::Enable => "auth enable",
            Self::Disable => "auth disable",
            Self::AddUser { .. } => "user add",
            Self::DeleteUser { .. } => "user delete",
            Self::SetPassword { .. } => "user passwd",
            Self::GrantRole { .. } => "user grant-role",
            Self::RevokeRole { .. } => "user revoke-role",
            Self::AddRole { .. } => "role add",
            Self::DeleteRole { .. } => "role delete",
            Self::GrantPermission { .. } => "role grant-permission",
            Self::RevokePermission { .. } => "role revoke-permission",
        }
    }
}
