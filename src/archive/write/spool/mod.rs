//! The spool: the files in the data directory in which records wait for their upload. The
//! directory contains the thread that writes the files, their format, the task that uploads each
//! file as a segment, and the search for spooled writes that commands use.
//!
//! While the store is unavailable, the first snapshot of a watch waits in the spool too.

mod append_and_rotate;
mod base_file;
mod find_spooled_writes;
mod spool_file;
mod upload_segments;

pub use append_and_rotate::SPOOL_DIRECTORY;
pub(super) use append_and_rotate::Spool;
pub(super) use base_file::SpooledBase;
pub use find_spooled_writes::last_spooled;
pub(super) use spool_file::RecordOrigin;
pub use spool_file::{Counted, SpooledWrites};
pub(super) use upload_segments::Uploader;
