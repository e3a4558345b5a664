//! Queries to the primary for facts that the raft log does not show.

pub(super) mod ambiguous_write;
pub(super) mod lease_ttl;
