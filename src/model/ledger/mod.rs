//! The ledger: the primary state, stored in the standby so that a new instance can resume from the
//! checkpoint without querying the primary. The directory contains the checkpoint, the record
//! formats, the loader, and the bookkeeping that tells `replica` which records to write. Pure.
//!
//! ```text
//! base:     chunk 0, chunk 1, .. chunk n       the full state, in pieces
//! journals: first, .., next - 1                each batch's changes, written with the batch
//! group:    change 1, .., change k             only during a run of ordered writes
//! ```
//!
//! Chunks and journals both encode a [`Change`]. Applying all chunks and then all journals yields
//! the state at the checkpoint. The checkpoint identifies the live records; all others are garbage.
//!
//! When the journals outgrow the base, a new base is written next to the old one while replication
//! continues, one chunk per batch. The chunks thus reflect different points in time. That is
//! harmless, because a journal records the resulting state, and all journals since the first chunk
//! are applied after the base. The checkpoint switches to the new base once it has reached the
//! index of the last chunk. The old base and the earlier journals are then deleted.
//!
//! Each record has a header with its format, kind, number and a CRC-32C, so a corrupt or missing
//! record is detected. A ledger is trusted entirely or not at all. It contains digests of values
//! and of password hashes, but never a value or anything derived from a plaintext password.

mod base_writer;
mod change_codec;
pub mod checkpoint;
mod decode_limits;
mod envelope;
mod group;
mod history_sample;
mod incoming_streams;
mod initial;
mod key_columns;
mod load;
mod manifest;
mod ownership_record;
mod shared_streams;

#[cfg(test)]
mod tests;

#[cfg(doc)]
use crate::pipeline::resolve::Change;

pub use envelope::RecordError;
pub use group::Group;
pub use history_sample::HistorySample;
pub use incoming_streams::{IncomingStream, RecordedOwnership};
pub use initial::initial_ledger;
pub use load::{LedgerDamage, Loaded, Loader, deletes_of};
pub use manifest::{Ledger, LedgerSizes, LedgerWrites};
pub use ownership_record::OwnershipRecord;
pub use shared_streams::{KeyDecision, SharedMark};
