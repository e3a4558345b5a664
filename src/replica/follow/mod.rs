//! Follows a source: the replication loop, and what it does between two batches.

mod apply_auth_changes;
mod apply_update;
pub(crate) mod compactor;
mod loop_writes;
pub(crate) mod replication_loop;
