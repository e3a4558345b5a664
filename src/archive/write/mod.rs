//! Writes the archive of a running instance.
//!
//! The [`Archiver`] lasts as long as the process, whatever becomes of replication. Its `supervisor`
//! chooses the feed: the log that a [`Recorder`] receives from the learner, else a watch of the
//! [`CurrentPrimary`], or none while another instance records. Both feeds hand their records to the
//! spool's thread, and never wait. For the chosen feed's timeline, the instance takes bases, links
//! timelines, deletes expired objects, and reads back what it has stored: only that verification
//! makes a time "restorable".

mod archiver;
mod bases;
mod check_keys;
mod choose_snapshot_member;
mod close_gap;
mod compare_bases;
mod copy_bases;
mod current_primary;
mod detect_forks;
mod expiry;
mod feed_policy;
mod fetch_base;
mod inventory;
mod join_timelines;
mod kept_base;
mod known_long_term;
mod link_timelines;
mod listing_budget;
mod local_note;
mod login_token;
mod other_instances;
mod poll_while_idle;
mod probe_cold_bases;
mod queries;
mod recorder;
mod recording;
mod refresh;
mod relist;
mod relist_runs;
mod report_lost_history;
mod rotate_members;
mod save_summaries;
mod scrub;
mod shortening;
mod snapshot_rate_limit;
mod spool;
mod spool_file;
mod spooled_writes;
mod status;
mod supervisor;
mod take_snapshot;
mod tasks;
mod upkeep;
mod upload_base;
mod upload_kept_bases;
mod uploader;
mod user_recorder;
mod verifier;
mod watch_position;
mod watch_recorder;

pub use archiver::{Archiver, Settings, Setup};
pub use choose_snapshot_member::{Identity, LivePrimary, choose_member};
pub use current_primary::{
    CurrentPrimary, Delivery, EventStream, OpenWatch, PolledUsers, UserPolls, WatchEnd,
};
pub use recorder::{LogSource, Recorder};
pub use shortening::confirm_retention;
pub use spool::SPOOL_DIRECTORY;
pub use spool_file::{Counted, SpooledWrites};
pub use spooled_writes::last_spooled;
pub use status::{ArchiveStatus, Concern, Restorable, Rival};
pub use take_snapshot::{Applied, SnapshotMember, Snapshots};
pub use tasks::{run, start};
pub use watch_position::WatchPosition;
