//! Checks that the stored objects can be restored. The directory contains the continuous replay
//! that establishes the restorable time, the comparison of each base with the log, the pass that
//! reads older objects to find damage, and the warning about lost history.
//!
//! Deleted, overwritten and cold objects are noticed by the listings in `inventory`.

mod compare_bases_with_log;
mod find_damaged_objects;
mod report_lost_history;
mod verify_restorable;

pub(super) use compare_bases_with_log::compare_new_bases;
pub(super) use find_damaged_objects::find_damaged_objects;
pub(super) use report_lost_history::{find_earlier_losses, report_lost_history};
pub(super) use verify_restorable::Verifier;
