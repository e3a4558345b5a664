//! Reads and writes the records from which [`crate::roles`] decides which site is the primary.

mod choice;
mod surveyor;

pub(crate) use choice::{Choice, lower_guard, release_guard};
pub use surveyor::Surveyor;
