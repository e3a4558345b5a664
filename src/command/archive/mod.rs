//! The commands that use an archive: `restore` writes a past state to a snapshot file, `undo`
//! writes a part of it to a running cluster, and `history` finds the deletions to undo.

mod deletions;
mod restore;
mod undo;

pub use deletions::{Deletion, Deletions};
pub use restore::{Restored, restore};
pub use undo::{Undo, UndoItem, UndoState};
