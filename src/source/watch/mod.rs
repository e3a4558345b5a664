//! The watch source: replicates a primary that cannot have a learner, using only its client API.
//! This directory contains the watch reader, the polls for data that produces no events, the full
//! copy, and the mirror that turns events and polls into updates.
//!
//! ```text
//! watch --reader--> whole revisions --+
//! polls of leases, users, compaction -+--> mirror --> updates --> Replica::follow
//!
//! snapshot, or pages beside a watch --copy--> database file ----> Replica::install
//! ```
//!
//! 1. Every revision has an event, so a watch of all keys shows each lost revision as a gap.
//! 2. A watch starts at the last replicated revision, not after it. The resent events prove that
//!    the history is the same, and a compaction at the start revision cannot hide part of the next
//!    revision. An audit of all keys in scope precedes the first new event.
//! 3. A watch is either read continuously or closed. A member serves a lagging watch under the lock
//!    that all writes need, so a standby that is far behind gets a full copy instead.

mod archive_connection;
mod archive_feed;
mod archive_leases;
mod archive_users;
mod archived_updates;
mod audit;
pub mod command_signals;
mod confirm_no_auth;
pub mod discover_urls;
mod events;
mod follower;
mod full_copy;
mod idle_scope;
pub mod leases;
mod mirror;
mod namespace_check;
mod packed_keys;
mod page_merge;
mod poll_and_audit;
mod primary;
mod read_snapshot;
pub mod replicate;
mod restore_check;
mod session;
mod shared_state;
mod source;
pub mod status;
mod stream_reader;
mod switchover;
mod users;

pub use archive_feed::ArchivedCluster;
pub use archived_updates::ArchivedUpdates;
pub use events::Interruption;
pub use follower::Follower;
pub use full_copy::{CompletedCopy, CopyAttempt, FIRST_INDEX, target};
pub use idle_scope::IdleScope;
pub use mirror::{Mirror, next_update, split_change};
pub use namespace_check::verify_saved;
pub use primary::WatchedPrimary;
pub use replicate::adopt_checkpoint;
pub use shared_state::{Poll, WatchProgress};
pub(super) use source::WatchSource;
pub use stream_reader::Reader;
pub use switchover::{LastPoll, install_saved, unknown_ttls};
pub use users::{NOT_SHARED, UserPoller, not_root_warning, users_change};
