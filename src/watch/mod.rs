//! The source for a primary that cannot have a learner: its client API alone.
//!
//! ```text
//! watch --reader--> whole revisions --+
//! polls of leases, users, compaction -+--> mirror --> updates --> Replica::follow
//!
//! snapshot, or pages beside a watch --copy--> database file ----> Replica::install
//! ```
//!
//! 1. Every revision has an event, so a watch of all keys shows each lost revision as a gap.
//! 2. A watch starts at the last revision that is held, not after it: the repeated events prove
//!    that the history is the same, and a compaction there cannot hide half of the next one.
//! 3. A watch is always read, or closed. A member serves one that is behind under the lock that
//!    all writes need, so a long way back is made by a copy.

mod copy;
mod events;
mod follower;
mod history;
pub mod leases;
mod mirror;
mod namespace;
mod overlay;
mod packed;
mod polls;
mod primary;
mod progress;
mod reader;
mod users;

pub use copy::{Attempt, Copied, FIRST_INDEX, target};
pub use events::Interruption;
pub use follower::Follower;
pub use mirror::{Mirror, adopt, in_parts, next_update};
pub use namespace::verify_saved;
pub use primary::WatchedPrimary;
pub use progress::{Poll, Progress};
pub use reader::Reader;
pub use users::{NOT_ROOT, NOT_SHARED, Users, users_change};
