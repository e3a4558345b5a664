//! Queries to the primary for facts that the raft log does not show.

pub(super) mod entry_lookup;
mod entry_outcome;
mod lease_ttl;
pub(crate) mod revision_verifier;
pub(super) mod ttl_checks;
