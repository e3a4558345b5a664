//! `switch --back`: the old primary becomes the standby of the cluster that took its place. IO.
//!
//! ```text
//! OldPrimary: its surplus, saved --> agreed to --> RejoinOptions::rejoin: opened for writes -->
//! a standby --> the differences from the new primary, written
//! ```
//!
//! If no client has changed it since the switch-over, it goes on where it was: with the new
//! primary's revisions from then on, one by one, as far as they are not compacted.

mod found;
mod options;
mod rejoin;
mod surplus;

pub use found::OldPrimary;
pub use options::RejoinOptions;
pub use rejoin::RejoinReport;
pub use surplus::Surplus;
