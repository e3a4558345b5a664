//! The primary's state, kept in the standby so that a new process can go on from the checkpoint
//! without asking the primary. Pure.
//!
//! ```text
//! base:     chunk 0, chunk 1, .. chunk n       the state, piece by piece
//! journals: first, .., next - 1                each batch's changes, written with the batch
//! group:    change 1, .., change k             only in the middle of ordered writes
//! ```
//!
//! Chunks and journals are records of one form, a [`Change`]: applying all chunks and then all
//! journals yields the state at the checkpoint. The checkpoint says which records count; others are
//! left over and mean nothing.
//!
//! When the journals outgrow the base, a new base is written beside the old one while the stream
//! goes on, one chunk with each batch. Its chunks are of different moments; that does no harm,
//! because all journals from the moment of the first chunk on are taken in after it, and a journal
//! records the resulting state. The checkpoint switches to the new base once it is past the moment
//! of the last chunk; then the old base and the journals before it are deleted.
//!
//! A record has a header with format, kind, number and a CRC-32C, so a damaged or missing one is
//! found out; a ledger is trusted as a whole or not at all. Values are not in it, only digests of
//! them; of a password hash there is a digest, of a password nothing.

pub mod checkpoint;
mod count;
mod group;
mod keys;
mod load;
mod part;
mod rebase;
mod record;
mod roll;
mod whole;

#[cfg(test)]
mod tests;

#[cfg(doc)]
use crate::pipeline::resolve::Change;

pub use group::Group;
pub use load::{Damaged, Loaded, Loader, deletes_of};
pub use record::RecordError;
pub use roll::{Ledger, Record, Sizes};
pub use whole::whole;
