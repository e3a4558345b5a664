//! Brings users, roles and permissions of a standby in line with the primary's, by state: the
//! wanted and the actual state go in, an ordered list of calls comes out. Pure.
//!
//! ```text
//! AuthState (the primary's), Given (the passwords we set), Store (as the standby reports it)
//!    --> Plan: calls, in an order that is safe to interrupt anywhere, and the shortfall
//! ```
//!
//! One user of the standby is ours: the one that this program logs in as. It is never removed,
//! never loses role root for longer than one call, and a user of the primary by that name is left
//! out and reported.
//!
//! A standby tells neither passwords nor whether a user has one, so both are known only as far as
//! this stream set them: [`Given`]. A user of whom that is not known is made anew.
//!
//! Rights are compared by the access that they give: of several permissions of a role for one range
//! the union counts, as it does in etcd.

mod given;
mod reconcile;
mod store;

pub use crate::pipeline::resolve::ROOT;
pub use given::Given;
pub use reconcile::{Access, Plan, Shortfall, Terms, reconcile};
pub use store::{Permissions, Store};

use bytes::Bytes;

use crate::etcd::secret::Secret;
use crate::pipeline::resolve::Permission;

/// One change of a standby's auth store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are names of users and roles")]
pub enum AuthCall {
    Enable,
    Disable,
    /// Make a user without roles.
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
    /// Make a role without permissions.
    AddRole {
        name: String,
    },
    /// Remove a role, also from the users that have it.
    DeleteRole {
        name: String,
    },
    /// Give a permission to a role, which may replace one.
    GrantPermission {
        role: String,
        permission: Permission,
    },
    /// Take every permission for exactly this range from a role.
    RevokePermission {
        role: String,
        key: Bytes,
        range_end: Bytes,
    },
}

/// The password of a new user. It cannot be a hash: etcd hashes the value that it is given here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstPassword {
    /// A long random one that is not kept.
    Random,
    /// None, now and ever.
    Nothing,
    /// That of our own user.
    Ours,
}

/// The password of a user that has one already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewPassword {
    /// A long random one that is not kept.
    Random,
    /// That of our own user.
    Ours,
    /// The one that this is the hash of, never empty.
    Hash(Secret),
    /// This one, never empty.
    Clear(Secret),
}

impl AuthCall {
    /// True if it and the next call are of two users and may be done at the same time.
    #[must_use]
    pub fn goes_with(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::AddUser { name, .. }, Self::AddUser { name: other, .. })
            | (Self::SetPassword { name, .. }, Self::SetPassword { name: other, .. })
            | (Self::DeleteUser { name }, Self::DeleteUser { name: other }) => name != other,
            _ => false,
        }
    }

    #[must_use]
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
