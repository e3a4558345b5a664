//! Snapshot transfers, from a leader's HTTP request to the learner. This directory contains the
//! spool that stores the database, the state and progress of a transfer, and the learner's handle.

mod progress;
mod received;
pub(super) mod spool;
pub(super) mod transfer;

pub(crate) use progress::RateMeter;
pub use progress::{Cancelled, SnapshotOffer, TransferPhase, TransferProgress};
pub use received::ReceivedSnapshot;
pub use spool::SpoolFile;
