//! The commands that use an archive: `archive` lists it, `restore` writes a past state to a
//! snapshot file, `undo` writes a part of it to a running cluster, and `history` finds the
//! deletions to undo.

pub mod cli;
pub mod history;
mod key_path;
mod restore;
pub mod undo;

pub use key_path::directory;
pub use restore::{Restored, restore};

#[cfg(test)]
mod tests;
