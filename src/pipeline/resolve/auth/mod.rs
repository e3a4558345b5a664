//! A model of the primary's auth store for the resolver. `state` and `change` contain the data,
//! `requests` the rules for changing it, and `permitted` the permission checks. `interval`, `tree`,
//! `order` and `former` reproduce details of etcd's implementation that affect the results.

mod change;
mod former;
mod interval;
mod order;
mod permitted;
mod requests;
mod state;
mod tree;

#[cfg(test)]
mod tests;

pub use change::AuthChange;
pub(super) use former::FormerRecords;
pub use former::{Former, FormerParts};
pub(super) use permitted::{Access, Right};
pub(super) use requests::{AdminRequest, decide};
pub use state::{AuthState, Login, Password, Permission, Role, User};

/// The name of the user that must exist to enable auth, and of the role that has all permissions.
pub const ROOT: &str = "root";
