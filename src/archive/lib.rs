//! The continuous archive: snapshots of the primary (bases) and the committed entries between them
//! (segments), in a directory or a bucket, and optionally encrypted.
//!
//! ```text
//! learner, or else a watch --> spool --> store --> catalog --> roll forward --> restore
//!                                          ^                                    verify
//! primary's client API ------> bases ------+                                    history
//! ```
//!
//! Objects are immutable, and their names say what they contain, so the listing is the manifest.
//! Entries are stored as the primary committed them, and are evaluated only when they are read. The
//! instance therefore reads back what it has stored, and records its findings as notes. It also
//! stores a summary of the older segments, which spares everyone else most of the listing.

mod base_schedule;
mod catalog;
mod coverage;
mod dispute;
mod encoding;
mod encryption;
mod find_time;
mod fold;
mod holes;
mod key_use;
mod leases;
mod lineage;
mod long_term;
mod needed_objects;
mod note;
mod object;
mod policy;
mod range;
pub mod read;
mod read_error;
mod restore_point;
mod retention;
mod run;
mod scratch;
mod segment;
mod segment_timing;
mod span;
mod standing;
mod store;
mod summary;
mod trust;
mod unpack;
mod users;
pub mod write;

pub use catalog::Catalog;
pub use encryption::KeyId;
pub use key_use::KeyUse;
pub use leases::{RecordedLeases, only_deletes};
pub use lineage::Gap;
pub use long_term::Keep;
pub use note::{Course, Link, Origin, Relation};
pub use object::{Base, Feed, Object, Segment, Timeline};
pub use policy::Policy;
pub use range::{Head, Range};
pub use restore_point::Target;
pub use run::Run;
pub use scratch::check_space;
pub use standing::Standing;
pub use store::{Access, CredentialsSource, KEY_MISSING, KeyFile, Location, Store};
pub use unpack::{SnapshotKey, open_snapshot};
pub use users::{ArchivedUsers, BCRYPT_COST};

#[cfg(test)]
mod fold_tests;
#[cfg(test)]
mod tests;
