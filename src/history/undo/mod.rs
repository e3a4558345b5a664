//! Puts past values of keys back on a running cluster.
//!
//! The undo of a range writes a key only if evidence shows that the key's current state is the
//! accident's work. For an existing key, the evidence is its value. An absence has no author, so
//! there it is a record without interruption from the accident to this cluster's latest write.
//! Every hole in that record must reach [`Undo::unseen`], which leaves the decision to the
//! operator. No undo returns a key to a lease unless the log shows that it was not released.
//!
//! `last_good_value` finds each key's last good value in the archive, and `restore_or_skip` decides
//! from the live key whether to write it. Both are pure. `read_archive` reads the past state,
//! `live_keys` reads and writes the cluster, and `checks` and `descent` protect the cluster before
//! anything is written.

mod checks;
mod decodable;
mod descent;
mod last_good_value;
mod live_keys;
mod read_archive;
mod restore_or_skip;

pub use checks::{
    check_containers, check_is_not_replaced, check_is_primary, check_owners, check_space,
    warn_of_running_controllers,
};
pub use decodable::check_decodable;
pub use descent::descends;
pub use last_good_value::{Revert, Reverted};
pub use read_archive::{Extent, Undo};
pub use restore_or_skip::{LiveKey, Overwrite, UndoItem, UndoState};
