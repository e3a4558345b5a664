//! What a replica reports: its status channels, its metrics, and `--dump-state`.

pub(crate) mod backlog;
pub mod dump_state;
pub(crate) mod metrics;
mod publish_status;
pub(crate) mod status_channels;
