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
mod delay_shorter_retention;
mod feed;
mod inventory;
mod maintenance;
mod primary;
mod queries;
mod recording;
mod reload_encryption_keys;
mod retention;
mod spool;
mod state_file;
mod status;
mod tasks;
mod timelines;
mod verify;

pub use archiver::{Archiver, Settings, Setup};
pub use delay_shorter_retention::confirm_retention;
pub use feed::{LogSource, Recorder};
pub use primary::{
    Applied, CurrentPrimary, Delivery, EventStream, Identity, LivePrimary, OpenWatch, PolledUsers,
    SnapshotMember, Snapshots, UserPolls, WatchEnd, WatchPosition, choose_member,
};
pub use spool::{Counted, SPOOL_DIRECTORY, SpooledWrites, last_spooled};
pub use status::{ArchiveStatus, Concern, Restorable, Rival};
pub use tasks::{run, start};
