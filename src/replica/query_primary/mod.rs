//! Queries to the primary for facts that the raft log does not show.

mod ambiguous_write;
pub(super) mod entry_lookup;
mod lease_ttl;
pub(super) mod ttl_checks;
