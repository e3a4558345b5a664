//! Reads and writes the records from which [`crate::roles`] decides which site is the primary.

mod choice;
mod choice_lock;
mod claim_keeper;
mod divergence;
mod record_history;
mod site_reader;
mod surveyor;

pub(crate) use choice::{Choice, lower_guard, note_other_choice, release_guard};
pub(crate) use choice_lock::lock_choice;
pub(crate) use claim_keeper::ClaimKeeper;
pub(crate) use divergence::record_divergence;
pub use surveyor::Surveyor;
