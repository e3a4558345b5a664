//! Reads a member's database, from a raft snapshot, a saved snapshot or a data directory.
//!
//! ```text
//! file --bbolt--> elements of buckets --store--> records --keys--> live keys, without values
//!   |                                                                 |
//!   +-------------------------- values, when wanted <-- where they lie+
//! ```
//!
//! - [`read()`] gives everything but the values of keys, and checks all that it passes. A file that
//!   is not wholly as etcd and bbolt write it is refused: a record that is read wrongly would be a
//!   wrong key in the standby, and a bucket that is not found would be an empty one.
//! - [`write_seed`] turns a database into the one that a standby begins with.
//! - Values are read by [`value`] or [`ValueReader`], from where [`LiveKey::value`] says.
//! - Everything but [`DbFile`] is pure.
//!
//! # Source
//! etcd `server/storage/schema/`, `server/storage/mvcc/kvstore.go`, 3.4 to 3.7, and bbolt.

pub mod bbolt;
mod compose;
mod contents;
mod error;
mod file;
mod history;
mod keys;
mod read;
mod saved;
mod seed;
mod state;
mod store;
mod values;

pub use compose::compose;
pub use contents::{ClusterInfo, Compaction, Contents, Raft};
pub use error::DatabaseError;
pub use file::{DbFile, FileError};
pub use history::{KeyVersion, Made, revisions};
pub use keys::{LiveKey, LiveKeys, Reputs, ValueAt};
pub use read::{auth, cluster, position, read};
pub use saved::{FileForm, check_hash, hash};
pub use seed::{SeedError, write_seed};
pub use store::{ConfState, Downgrade, Flaw, LeaseRecord};
pub use values::{ValueReader, digests, value};
