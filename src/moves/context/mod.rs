//! What the steps of a move work with: both clusters and the options, the selected streams, and
//! the facts that the preflight checks have gathered.

pub(super) mod assessment;
pub(super) mod clusters;
pub(super) mod freezes;
pub(super) mod group;
pub(super) mod lost_contact;
pub(super) mod options;
pub(super) mod promotion_signal;
pub(super) mod revision_margins;
mod shared_cluster_id;
pub(super) mod streams;
