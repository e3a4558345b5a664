//! Installs a snapshot of the primary by writing only its differences from the standby. The
//! directory contains the reader thread, the history check, the replay of revisions, the diff, and
//! the loop that commits the updates.
//!
//! ```text
//! database --read--> Contents --+
//!                               +--Diff--> Update, Update, .. --commit--> standby
//! the standby's state ----------+
//! ```
//!
//! - The standby's state comes from the ledger or, if the ledger is not valid, from the standby's
//!   keys. A key that has the snapshot's revisions in the ledger is neither read nor written.
//! - Each update is one transaction with its journal and a checkpoint that marks the installation
//!   as in progress. So the ledger always describes the standby exactly, and after a crash the next
//!   installation resumes from there, even with a different snapshot.
//! - An aligned standby gets the changes since its revision in their original order, one revision
//!   at a time, if the snapshot's history reaches back that far and the merge policy allows the
//!   time.
//! - The last transaction sets the checkpoint to the snapshot's index.

mod diff;
mod error;
mod history_check;
mod progress;
mod reader;
mod replay_history;
mod run;
mod standby_keys;

pub use diff::InstallCounts;
pub use error::InstallError;
pub use history_check::{DivergentWrite, contradiction};
pub use progress::{InstallProgress, Stage};
pub use reader::SnapshotFile;
pub(super) use standby_keys::state_from_keys;
