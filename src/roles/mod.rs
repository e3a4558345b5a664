//! Which of two clusters is the primary, according to their records. Commands, the instance and its
//! status all use this one rule. Pure.
//!
//! `table` derives the roles, `advice` describes them, and `permissions` says which command may
//! run. `command::sites::Surveyor` reads the records.

mod advice;
mod permissions;
mod table;
#[cfg(test)]
mod tests;

pub use table::{Contents, End, Position, Roles, Site, SiteState, Survey, Unreadable};
