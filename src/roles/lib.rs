//! Which of two clusters is the primary, according to their records. Commands, the instance and its
//! status all use this one rule. Pure.
//!
//! `derive_roles` derives the roles, `advice` describes them, and `allowed_commands` says which
//! command may run. `Surveyor`, in the crate `command`, reads the records.

mod advice;
mod allowed_commands;
mod deleted_claim;
mod derive_roles;
#[cfg(test)]
mod tests;

pub use allowed_commands::WRONG_DIRECTION;
pub use deleted_claim::RoleClaim;
pub use derive_roles::{Contents, End, Position, Roles, Site, SiteState, Survey, Unreadable};
