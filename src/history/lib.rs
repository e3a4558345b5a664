//! The commands that use an archive: `archive` lists it, `restore` writes a past state to a
//! snapshot file, `show` prints its values, `undo` writes a part of it to a running cluster,
//! and `history` finds the deletions to undo. The last three also read a snapshot file. `drill`
//! rehearses a restore.

pub mod cli;
mod key_path;
mod past_position;
mod rehearse;
mod restore;
mod snapshot_source;
pub mod summary;
pub mod undo;

pub use key_path::directory;
pub use past_position::PastPosition;
pub use rehearse::Rehearsed;
pub use restore::{Restored, restore};
pub use snapshot_source::SnapshotSource;

#[cfg(test)]
mod tests;
