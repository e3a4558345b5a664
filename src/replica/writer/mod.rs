//! The guarded transactions below a commit, and the writes that are not a plain batch.

pub(crate) mod bulk_delete;
mod checkpoint_edits;
pub(crate) mod exactly_once_writer;
pub(crate) mod lease_attach;
mod shared_keys;
