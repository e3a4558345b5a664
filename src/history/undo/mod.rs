//! Puts past values of keys back on a running cluster.
//!
//! The undo of a range writes a key only if evidence shows that the key's current state is the
//! accident's work. For an existing key, the evidence is its value. An absence has no author, so
//! there it is a record without interruption from the accident to this cluster's latest write.
//! Every hole in that record must reach [`Undo::unseen`], which leaves the decision to the
//! operator. A snapshot's record always ends with the file, which the preview states. No undo
//! returns a key to a lease unless the log shows that it was not released.
//!
//! `last_good_value` finds each key's last good value, `restore_or_skip` decides from the live key
//! whether to write it, `live_object` does the same from an object's content, and `write_order`
//! orders the objects. These four are pure. `read_archive` reads the past state, `live_keys` reads
//! the cluster, and `write_keys` writes it. The other modules protect the cluster before anything
//! is written, or find what remains to be done.

mod checks;
mod decodable;
mod descent;
mod encryption_keys;
mod last_good_value;
mod live_keys;
mod live_object;
mod read_archive;
mod related_objects;
mod remaining_steps;
mod restore_or_skip;
mod volumes;
mod write_keys;
mod write_order;

pub use checks::{
    check_containers, check_is_not_replaced, check_is_primary, check_owners, check_space,
    warn_of_running_controllers,
};
pub use decodable::check_decodable;
pub use descent::descends;
pub use encryption_keys::check_encryption_keys;
pub use last_good_value::{Revert, Reverted};
pub use read_archive::{Extent, Undo};
pub use related_objects::missing_objects_of_releases;
pub use remaining_steps::{Step, remaining_steps};
pub use restore_or_skip::{LiveKey, Overwrite, UndoItem, UndoState};
