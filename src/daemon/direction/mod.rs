//! Which cluster an instance reads, writes and archives, as the roles change.

mod archived_primary;
mod follow_primary;
pub(crate) mod follow_roles;
