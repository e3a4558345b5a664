//! Reads a member's write-ahead log (WAL), its raft log on disk.
//!
//! ```text
//!  files --decoder--> records --survey--> the log's structure         first pass
//!                                            |
//!  files --decoder--> records ------------> entries, in order         second pass
//! ```
//!
//! - The log is never held in memory. The first pass ([`Wal::open`]) checks every record and notes
//!   which of them make up the log; the second ([`Wal::entries`]) streams these.
//! - An uncommitted entry of an earlier leader may be rewritten with another term. The later record
//!   wins, and discards the entries after it.
//! - A write that was torn at the end of the last file is where the log ends. Anything else that
//!   does not check out is damage, and never taken for an end.
//! - That an entry is in the log does not mean that it was committed: see [`Wal::commit`].
//!
//! Everything but `dir` is pure; files are read through [`Segments`].
//!
//! # Source
//! etcd `server/storage/wal/{wal,decoder,encoder,repair}.go` (3.6, 3.7), `server/wal` (3.5), `wal`
//! (3.3, 3.4). The bytes are the same in all of them.

mod decoder;
mod dir;
mod entries;
mod error;
mod former;
mod frame;
mod log;
mod name;
mod reading;
mod record;
mod remainder;
mod survey;
#[cfg(test)]
mod tests;
mod writer;

pub use dir::{Directory, locate};
pub use entries::WalEntries;
pub use error::{RecordProblem, WalError};
pub use log::Gap;
pub use name::SegmentName;
pub(crate) use name::number_pair;
pub use reading::{MemorySegments, Segment, Segments};
pub use record::{HardState, Metadata, Snapshot};
pub use survey::{Wal, WalEnd};
pub use writer::WalWriter;
