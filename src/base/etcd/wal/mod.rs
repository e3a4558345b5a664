//! Reads and writes etcd's write-ahead log (WAL), a member's raft log on disk. Replay from files
//! and `dump` read it, and `run --capture` writes it. The directory contains the file, frame and
//! record formats, the two reading passes, the writer and a reader for legacy captures.
//!
//! ```text
//!  files --decoder--> records --scan--> the log's structure           first pass
//!                                            |
//!  files --decoder--> records ------------> entries, in order         second pass
//! ```
//!
//! - The log is never loaded into memory. The first pass ([`Wal::open`]) verifies every record and
//!   notes which records make up the log; the second ([`Wal::entries`]) streams those.
//! - An uncommitted entry of an earlier leader may be rewritten with another term. The later record
//!   wins, and discards the entries after it.
//! - A torn write at the end of the last file ends the log. Any other invalid record is reported as
//!   corruption, and never mistaken for the end.
//! - An entry in the log is not necessarily committed: see [`Wal::commit`].
//!
//! Only `Directory` does IO; the other code reads files through [`Segments`].
//!
//! # Source
//! etcd `server/storage/wal/{wal,decoder,encoder,repair}.go` (3.6, 3.7), `server/wal` (3.5), `wal`
//! (3.3, 3.4). The format is the same in all these versions.

mod decoder;
mod directory;
mod entries;
mod error;
mod frame;
mod legacy_capture;
mod log_shape;
mod record;
mod scan;
mod segment_name;
mod segments;
mod tail;
#[cfg(test)]
mod tests;
mod writer;

pub use directory::{Directory, locate};
pub use entries::WalEntries;
pub use error::{RecordProblem, WalError};
pub use log_shape::Gap;
pub use record::{HardState, Metadata, Snapshot};
pub use scan::{Wal, WalEnd};
pub use segment_name::SegmentName;
pub use segment_name::number_pair;
pub use segments::{Segment, Segments};
pub use writer::WalWriter;
