//! Writes the archive of a running instance.
//!
//! ```text
//! raft log or watch --> feed --> spool --> segments --+
//!                                                     +--> store --> inventory --> timelines
//! primary's snapshot ------------------> bases -------+                            verify
//!                                                                                  retention
//! ```
//!
//! The [`Archiver`] contains the shared state, and lasts as long as the process, whatever happens
//! to replication. A feed hands its records to the spool's thread, and never waits. A time is
//! reported as restorable only after the instance has read the stored objects back.
//!
//! # Long-running tasks
//!
//! The tasks share their state through `watch` channels, most of which belong to the `Inventory`.
//! Each task also reports its own errors and warnings in the [`ArchiveStatus`].
//!
//! `tasks` starts these, which last as long as the process:
//!
//! | task | module | writes |
//! | --- | --- | --- |
//! | `FeedSupervisor` | `feed` | the status's feed; `Inventory::timeline` |
//! | `Uploader` | `spool` | segments, in the store and the catalog; removes spool files |
//! | `run` | `reload_encryption_keys` | the store's keys, and their IDs in the status |
//! | `accept_confirmation` | `delay_shorter_retention` | the end of the `RetentionDelay` |
//!
//! These follow once the first listing has succeeded:
//!
//! | task | module | writes |
//! | --- | --- | --- |
//! | `list_periodically` | `inventory` | the catalog, `lost`, `unchecked`; summaries, verdicts |
//! | `upload_spooled_bases` | `bases` | bases and their links; empties `spooled_bases` |
//! | `Verifier` | `verify` | the status's restorable time; verdicts, corrected links |
//! | `find_damaged_objects` | `verify` | verdicts of damage; empties `unchecked` |
//!
//! The `FeedSupervisor` starts and stops these:
//!
//! | task | module | writes |
//! | --- | --- | --- |
//! | `InstancePoller` | `feed` | `OtherInstances`; other instances' segments in the catalog |
//! | `WatchRecorder` | `feed` | records in the spool, its `Recording`, the `WatchPosition` |
//! | `UserRecorder` | `feed` | the polled users, for the `WatchRecorder` that owns it |
//! | `BaseWriter` | `bases` | bases, `spooled_bases`, the `SnapshotRateLimit` |
//! | `end_distrust` | `bases` | adds and deletes the verdicts that end a member's distrust |
//! | `Maintenance` | `maintenance` | links, joins, verdicts, long-term copies, `lost`; deletions |
//!
//! [`Archiver::new`] starts the spool's thread, which writes the spool's files. The [`Recorder`] of
//! the log is not a task: its caller's task writes the records and the log's `Recording`.

mod archiver;
mod bases;
mod delay_shorter_retention;
mod feed;
mod inventory;
mod maintenance;
mod primary;
mod queries;
mod recording;
mod reload_encryption_keys;
mod retention;
mod spool;
mod state_file;
mod status;
mod tasks;
mod timelines;
mod verify;

pub use archiver::{Archiver, Settings, Setup};
pub use delay_shorter_retention::confirm_retention;
pub use feed::{LogSource, Recorder};
pub use primary::{
    Applied, CurrentPrimary, Delivery, EventStream, Identity, LivePrimary, OpenWatch, PolledUsers,
    SnapshotMember, Snapshots, UserPolls, Voters, WatchEnd, WatchPosition, choose_member,
};
pub use spool::{Counted, SPOOL_DIRECTORY, SpooledWrites, last_spooled};
pub use status::{ArchiveStatus, Concern, Restorable, Rival};
pub use tasks::{run, start};
