//! Puts past values of keys back on a running cluster.
//!
//! `revert` finds each key's last good value in the archive, and `item` decides from the live key
//! whether to write it. Both are pure. `plan` reads the archive, `live_keys` reads and writes the
//! cluster, and `checks` and `descent` protect the cluster before anything is written.

mod checks;
mod descent;
mod item;
mod live_keys;
mod plan;
mod revert;

pub use checks::{check_is_not_replaced, check_is_primary, check_space};
pub use descent::descends;
pub use item::{LiveKey, Overwrite, UndoItem, UndoState};
pub use plan::{Extent, Undo};
pub use revert::{Revert, Reverted};
