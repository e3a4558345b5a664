//! The commands that use an archive: `restore` writes a past state to a snapshot file, `undo`
//! writes a part of it to a running cluster, and `history` finds the deletions to undo.

pub mod history;
mod key_path;
mod restore;
pub mod undo;

pub use key_path::directory;
pub use restore::{InitialMember, Restored, restore};

#[cfg(test)]
mod tests;
