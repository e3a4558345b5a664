//! Reads etcd's database file, from a raft snapshot, a saved snapshot or a data directory, and
//! writes new databases. Snapshot installation, `seed` and `dump` use it. `bbolt` handles the file
//! format, `store` decodes etcd's records, and `keys` indexes the live keys.
//!
//! ```text
//! file --bbolt--> elements of buckets --store--> records --keys--> live keys, without values
//!   |                                                                 |
//!   +---------------------------- values, on demand <-- file offsets -+
//! ```
//!
//! - [`read()`] returns everything except the values of keys, and validates all that it reads. A
//!   file that deviates from what etcd and bbolt write is rejected: a misread record would become a
//!   wrong key in the standby, and a missing bucket would look like an empty one.
//! - [`write_seed`] converts a database of the primary into the initial database of a standby.
//! - [`value`] and [`ValueReader`] read values from the location in [`LiveKey::value`].
//! - Only [`DbFile`] does IO.
//!
//! # Source
//! etcd `server/storage/schema/`, `server/storage/mvcc/kvstore.go`, 3.4 to 3.7, and bbolt.

pub mod bbolt;
mod compacted;
mod contents;
mod db_file;
mod defragment;
mod error;
mod hash_trailer;
mod history;
mod keys;
mod packing;
mod primary_state;
mod read;
mod seed;
mod store;
mod values;

pub use compacted::write_compacted;
pub use contents::{ClusterInfo, Compaction, Contents, RaftPosition};
pub use db_file::{DbFile, FileError};
pub use defragment::write_defragmented;
pub use error::DatabaseError;
pub use hash_trailer::{FileForm, check_hash, hash};
pub use history::{KeyVersion, Record, RevisionChanges, records, revisions};
pub use keys::{LiveKey, LiveKeys, Reputs, ValueAt};
pub use packing::Packing;
pub use read::{auth, cluster, position, read, read_keys};
pub use seed::{SeedError, write_seed};
pub use store::{ConfState, Downgrade, LeaseRecord, RecordDecodeError};
pub use store::{role, stored_role, stored_user, user};
pub use values::{ValueReader, digests, value};
