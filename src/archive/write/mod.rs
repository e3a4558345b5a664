//! Writes the archive of a running instance.
//!
//! A [`Recorder`] hands the learner's entries to the spool's thread, and never waits. The
//! [`Archiver`] uploads the spool for the life of the process, so an instance that is restarted as
//! a passive one still delivers what it had received. Only the active instance takes bases and
//! deletes expired objects.

mod archiver;
mod bases;
mod fetch_base;
mod recorder;
mod spool;
mod spool_file;
mod status;

pub use archiver::{Archiver, Settings};
pub use bases::BaseKeeper;
pub use recorder::{LogEnd, Recorder};
pub use status::ArchiveStatus;
