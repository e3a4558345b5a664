//! Reads an archive, without any cluster: evaluates the log on top of a base, and writes, compares
//! or lists the result. Memory depends on the number of keys; values stay in a temporary file.

mod events;
mod history;
mod key_changes;
mod later_writes;
mod loader;
mod log;
mod past_state;
mod predecessor;
mod read_order;
mod reader;
mod replay;
mod selection;
mod snapshot_changes;
mod snapshot_file;
mod sources;
mod step_changes;
mod try_bases;
mod value_file;
mod verify;
mod watched_times;

pub use events::by_revision;
pub(super) use events::events_of;
pub use history::{Aftermath, LOOK_BACK, Observer, aftermath, history};
pub use key_changes::{
    KeyChange, KeyChanges, KeyVersion, KeyVersions, RequestKind, Resumption, Vanished,
};
pub use later_writes::IntactState;
pub use later_writes::{LastState, LaterWrites, Remainder, ResponseLimits, Successor, timeline_of};
pub(super) use loader::Loader;
pub use loader::ReadProgress;
pub use past_state::{PastState, version_of};
pub use predecessor::promoted_timeline;
pub(super) use predecessor::{find_origin, is_same_history};
pub use reader::Reader;
pub use replay::{ArchivedState, Reached};
pub(super) use replay::{CONFIRMED_WITHIN, Replay, Until};
pub use selection::Selection;
pub use snapshot_file::{SnapshotAftermath, SnapshotFile, read_snapshot};
pub use verify::verify;
pub(super) use verify::{compare_with_log, differs};
