//! Reads a standby without writing to it, for a claim, the lock and the commands. The directory
//! contains the first-contact checks and their errors, the check for overlapping streams, and the
//! loading of the checkpoint and the ledger.

mod error;
mod first_start_checks;
pub(super) mod ledger_cache;
pub(super) mod load_ledger;
mod overlap;
pub(super) mod read_checkpoint;
pub(super) mod read_ledger_unclaimed;
mod retry;

pub use load_ledger::LedgerParts;
pub(super) use load_ledger::load_ledger;

pub(super) use error::contact_error;
pub use error::{Claim, ContactError, unreadable_checkpoint_hint};
pub(super) use first_start_checks::read_active_checkpoint;
pub use first_start_checks::{Contact, check_not_promoted, check_scope, first_contact};
pub use overlap::check_no_overlap;
pub(super) use retry::StandbyRetry;
