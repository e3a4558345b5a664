//! Users, roles and their permissions, as the primary's auth store holds and judges them.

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

/// The user and the role that auth cannot be enabled without, and that may do everything.
pub const ROOT: &str = "root";
