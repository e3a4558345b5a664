//! Queries to the primary for facts that the raft log does not show.

pub(super) mod ambiguous_write;
mod lease_ttl;
pub(super) mod ttl_checks;
