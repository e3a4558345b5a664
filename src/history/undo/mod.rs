//! Puts past values of keys back on a running cluster.
//!
//! The undo of a range writes a key only if evidence shows that the key's current state is the
//! accident's work. For an existing key, the evidence is its value. An absence has no author, so
//! there it is a record without interruption from the accident to this cluster's latest write.
//! Every hole in that record must reach [`Undo::unseen`], which leaves the decision to the
//! operator. A snapshot's record always ends with the file, which the preview states. No undo
//! returns a key to a lease unless the log shows that it was not released.
//!
//! `read_archive` and `last_good_value` collect the [`Evidence`] about each key. `preview` reads
//! the cluster, and turns that evidence into a [`Plan`] with one [`Decision`] for each key: by the
//! rules of `evidence` for any key, and of `objects` for a Kubernetes object. `write_keys` adds the
//! outcomes. The other modules refuse before anything is written, or find what remains to be done.

mod checks;
mod controllers;
mod decision;
mod descent;
mod doubts;
mod encryption_keys;
mod evidence;
mod last_good_value;
mod live_keys;
mod objects;
#[cfg(test)]
mod objects_tests;
mod plan;
mod preview;
mod read_archive;
mod remaining_steps;
mod write_keys;
mod write_order;

pub use checks::{check_is_archived, check_is_not_replaced, check_is_primary, check_space};
pub use controllers::{check_controllers, read_controllers};
pub use decision::{Decision, Obstacle, Outcome, Reason};
pub use descent::descends;
pub use doubts::{check_is_unique, check_later_changes, check_unrelated};
pub use encryption_keys::check_encryption_keys;
pub use evidence::{Evidence, LiveKey, Overwrite};
pub use last_good_value::{Revert, Reverted};
pub use plan::{Item, Plan};
pub use read_archive::{Extent, Undo};
pub use remaining_steps::{Step, remaining_steps};
