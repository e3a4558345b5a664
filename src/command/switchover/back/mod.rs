//! Implements `switch --back`, the first step of a failback: makes the old primary the standby of
//! the cluster that replaced it. The submodules hold the options, the inspection, the detection of
//! unreplicated writes, and the rejoin.
//!
//! ```text
//! OldPrimary: save unreplicated writes --> operator confirms --> RejoinOptions::rejoin:
//! unfreeze --> write a checkpoint --> write the differences from the new primary
//! ```
//!
//! If no client has changed the old primary since the switchover, it stays aligned: the new
//! primary's later revisions are replayed one by one, unless they are compacted.

mod inspect;
mod login;
mod lost_writes;
mod options;
mod rejoin;

pub use inspect::OldPrimary;
pub use lost_writes::LostWrites;
pub use options::RejoinOptions;
pub use rejoin::RejoinReport;
