//! Reads and writes the records from which [`etcd_syncer_roles`] decides which site is the primary.

mod choice;
mod choice_lock;
mod claim_keeper;
pub mod direction;
mod divergence;
mod record_history;
mod site_reader;
mod surveyor;
pub mod table;

pub use choice::{Choice, note_other_choice, release_guard};
pub use choice_lock::lock_choice;
pub use claim_keeper::ClaimKeeper;
pub use divergence::record_divergence;
pub use surveyor::Surveyor;
