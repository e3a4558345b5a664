//! The continuous checks of both clusters, whose results the status shows.

pub(crate) mod check_application_endpoint;
mod check_chain;
pub(crate) mod check_clusters;
pub(crate) mod check_members;
pub(crate) mod check_primary;
pub(crate) mod check_v2_keys;
