//! Writes the archive of a running instance.
//!
//! A [`Recorder`] hands the learner's entries to the spool's thread, and never waits. The
//! [`Archiver`] uploads the spool for the life of the process, so an instance that is restarted as
//! a passive one still delivers what it had received. The process also reads back its latest
//! timeline for as long as it runs: only that verification makes a time "restorable". Only the
//! active instance takes bases, links timelines and deletes expired objects.

mod archiver;
mod bases;
mod fetch_base;
mod inventory;
mod live_primary;
mod recorder;
mod scrub;
mod spool;
mod spool_file;
mod status;
mod upkeep;
mod verifier;

pub use archiver::{Archiver, SPOOL_DIRECTORY, Settings, last_spooled};
pub use bases::BaseKeeper;
pub use fetch_base::{Applied, SnapshotMember, Snapshots};
pub use live_primary::LivePrimary;
pub use recorder::{LogEnd, Recorder};
pub use status::{ArchiveStatus, Restorable};
