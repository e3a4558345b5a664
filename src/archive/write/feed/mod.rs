//! Records the primary's changes into the spool. A *feed* is the source of those changes: either
//! the raft log that the learner receives, or a watch.
//!
//! The directory contains a recorder for each feed, the polling of users beside a watch, the choice
//! of the feed, and the task that applies this choice. An instance records no feed while the store
//! shows that another instance is recording.

mod choose_log_or_watch;
mod detect_other_instances;
mod poll_store_for_other_instances;
mod record_log;
mod record_users;
mod record_watch;
mod redact_login_token;
mod start_and_stop_feeds;

pub use record_log::{LogSource, Recorder};
pub(super) use start_and_stop_feeds::FeedSupervisor;
