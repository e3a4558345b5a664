//! Installs a snapshot of the primary by writing only its differences from the standby. The
//! directory contains the reader thread, the history check, the reconstruction and the replay of
//! revisions, the diff, and the loop that commits their steps.
//!
//! ```text
//! database --read--> Contents --+
//!                               +--reconstruct, replay, diff--> Step, Step, .. --commit--> standby
//! the standby's state ----------+
//! ```
//!
//! - The standby's state comes from the ledger or, if the ledger is not valid, from the standby's
//!   keys. A key that has the snapshot's revisions in the ledger is neither read nor written.
//! - Each update is one transaction with its journal and a checkpoint that marks the installation
//!   as in progress. So the ledger always describes the standby exactly, and after a crash the next
//!   installation resumes from there, even with a different snapshot.
//! - An aligned standby gets each revision: `plan` makes up those that the primary has compacted,
//!   and the others are replayed. The diff writes whatever is left, which is everything in a
//!   standby with its own revisions.
//! - The last transaction sets the checkpoint to the snapshot's index.

mod baseline;
mod diff;
mod error;
mod history_check;
mod make_room;
mod pace;
mod plan;
mod progress;
mod reader;
mod reader_event;
mod reconstruct;
mod replay_history;
mod revisions;
mod run;
mod standby_keys;
mod steps;
mod timetable;
mod write_steps;

pub use diff::InstallCounts;
pub use error::InstallError;
pub use history_check::{DivergentWrite, contradiction};
pub use progress::{InstallProgress, Stage};
pub use reader::SnapshotFile;
pub(super) use standby_keys::state_from_keys;
