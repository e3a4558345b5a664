//! Brings the standby to the state of a snapshot of the primary, by writing the differences.
//!
//! ```text
//! database --read--> Contents --+
//!                               +--Diff--> Update, Update, .. --commit--> standby
//! the standby's state ----------+
//! ```
//!
//! - The standby's state comes from the ledger or, if there is no ledger to trust, from the
//!   standby's own keys. Where the ledger knows a key with the snapshot's revisions nothing is read
//!   or written.
//! - Each update is a transaction with the checkpoint, which says that a snapshot is being
//!   installed, and with its journal. So the ledger always describes the standby exactly, and after
//!   a crash the next installation starts there, even with a different snapshot.
//! - An aligned standby gets the changes since its revision in their original order, one revision
//!   at a time, if the snapshot's history reaches back so far and there is time (`backlog`).
//! - The last transaction says that the standby is at the snapshot's index.

mod content;
mod diff;
mod error;
mod past;
mod progress;
mod read;
mod revisions;
mod run;

pub(super) use content::content_of;
pub use diff::Tally;
pub use error::InstallError;
pub use progress::{Progress, Stage};
pub use read::Target;
