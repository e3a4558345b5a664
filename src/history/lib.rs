//! The commands that use an archive: `archive` lists it, `restore` writes a past state to a
//! snapshot file, `show` prints one of its values, `undo` writes a part of it to a running cluster,
//! and `history` finds the deletions to undo.

pub mod cli;
pub mod history;
mod key_path;
mod past_position;
mod restore;
pub mod undo;

pub use key_path::directory;
pub use past_position::PastPosition;
pub use restore::{Restored, restore};

#[cfg(test)]
mod tests;
