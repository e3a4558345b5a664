//! The continuous archive: snapshots of the primary (bases) and the committed entries between them
//! (segments), in a directory or an S3 bucket.
//!
//! ```text
//! learner --> recorder --> spool --> uploader --> store --> catalog --> roll forward --> restore
//!                                                   ^                                    verify
//! primary's client API ------------> bases ---------+                                    history
//! ```
//!
//! Objects are immutable, and their names say what they contain, so the listing is the manifest.
//! Entries are stored as the primary committed them, and are evaluated only when they are read.

mod catalog;
mod credentials;
mod location;
mod object;
pub mod read;
mod schedule;
mod segment;
mod store;
mod target;
mod time;
pub mod write;

pub use catalog::{Catalog, Gap, Range};
pub use location::Location;
pub use object::{Base, Object, Segment, Timeline};
pub use store::Store;
pub use target::Target;
pub use time::Timestamp;

#[cfg(test)]
mod tests;
