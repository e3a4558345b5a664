//! `switch --back`: the old primary becomes the standby of the cluster that took its place. IO.
//!
//! ```text
//! [`Found`]: its surplus, saved --> agreed to --> [`Options::rejoin`]: opened for writes -->
//! a standby --> the differences from the new primary, written
//! ```
//!
//! If no client has changed it since the switch-over, it goes on where it was: with the new
//! primary's revisions from then on, one by one, as far as they are not compacted.

mod found;
mod options;
mod rejoin;
mod surplus;

pub use found::Found;
pub use options::Options;
pub use rejoin::Report;
pub use surplus::Surplus;
