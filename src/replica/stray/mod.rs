//! Detects, saves and repairs stray writes: changes that other clients make to the stream's keys
//! before a promotion. Used by the replication loop and by promotion. The directory contains these
//! three stages:
//!
//! ```text
//! Watermark: did another client create a revision?    one small read per second
//! History:   which replicated keys did it write?      a short watch over those revisions
//! Strays:    log, count, save, then repair            between batches, or in a promotion
//! ```
//!
//! The watermark up to which all stray writes are saved and repaired is stored with the batches, so
//! the next instance, `switch` or `promote` resumes from there. If the standby's history is
//! compacted, all keys are compared with the ledger instead.

mod history;
mod monitor;
mod repair;
mod run;
mod save_file;
mod schedule;
mod suspects;
mod watermark;

pub(super) use history::History;
pub use history::unverified_keys;
pub use repair::StrayStatus;
pub(super) use repair::{KEYS_PER_REPAIR, Strays, corrections};
pub use save_file::{stray_file_in, temporary_stray_file};
pub(super) use schedule::{StrayRepair, initial_watermark};
pub use watermark::{Watermark, WatermarkReading};
