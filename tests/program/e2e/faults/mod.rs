//! Tests halts, crashes and accidents in either cluster, and their remedies.

mod emptied_standby;
pub(crate) mod halts;
mod peer_port;
mod restored_primary;
pub(crate) mod resume;
mod stray_writes;
mod verdict;
pub(crate) mod voter;
