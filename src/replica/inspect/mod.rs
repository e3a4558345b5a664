//! Reads a standby without writing to it, for a claim, the lock and the commands. The directory
//! contains the first-contact checks and their errors, the check for overlapping streams, and the
//! loading of the checkpoint and the ledger.

mod contact;
mod error;
pub(super) mod load;
mod overlap;
pub(super) mod read_checkpoint;
pub(super) mod read_ledger;
mod retry;

pub use load::LedgerParts;
pub(super) use load::load_ledger;

pub(super) use contact::read_active_checkpoint;
pub use contact::{Contact, check_no_overlap, check_not_promoted, first_contact};
pub(super) use error::contact_error;
pub use error::{Claim, ContactError, unreadable_checkpoint_hint};
pub(super) use retry::StandbyRetry;
