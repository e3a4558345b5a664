//! Snapshots on their way from a leader's request to the learner.

mod progress;
mod received;
pub(super) mod spool;
pub(super) mod transfer;

pub(crate) use progress::Meter;
pub use progress::{Cancelled, Offer, TransferPhase, TransferProgress};
pub use received::Received;
pub use spool::SpoolFile;
