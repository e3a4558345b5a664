//! A model of the primary's auth store for the resolver. `state` and `change` contain the data,
//! `requests` the rules for changing it, and `permission_check` the permission checks. `interval`,
//! `interval_tree`, `permission_order` and `stale_users` reproduce details of etcd's implementation
//! that affect the results.

mod change;
mod interval;
mod interval_tree;
mod permission_check;
mod permission_order;
mod requests;
mod stale_users;
mod state;

#[cfg(test)]
mod tests;

pub use change::AuthChange;
pub(super) use permission_check::{KeyAccess, PermissionCheck};
pub(super) use requests::{AdminRequest, decide};
pub(super) use stale_users::StaleUserTracker;
pub use stale_users::{StaleUser, StaleUsers};
pub use state::{AuthState, Login, Password, Permission, Role, User};

/// The name of the user that must exist to enable auth, and of the role that has all permissions.
pub const ROOT: &str = "root";
