//! Access to the primary through its client API. The directory contains the interfaces for watches
//! and snapshots, the position at which a watch resumes, the choice of a member, the download of a
//! snapshot, and the limit on how often snapshots are taken.
//!
//! The crate `source` implements the interface for watches. The simulation in the tests implements
//! both interfaces.

mod choose_snapshot_member;
mod current_primary;
mod pause_between_snapshots;
mod take_snapshot;
mod watch_position;

pub use choose_snapshot_member::{Identity, LivePrimary, choose_member};
pub use current_primary::{
    CurrentPrimary, Delivery, EventStream, OpenWatch, PolledUsers, UserPolls, WatchEnd,
};
pub(super) use pause_between_snapshots::SnapshotRateLimit;
pub use take_snapshot::{Applied, SnapshotMember, Snapshots, Voters};
pub(super) use take_snapshot::{Snapshot, unreadable_snapshot};
pub use watch_position::WatchPosition;
pub(super) use watch_position::digest_of;
