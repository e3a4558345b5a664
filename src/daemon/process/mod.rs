//! The instance as a process of its host: SIGTERM, systemd, memory, its file and its terminal.

pub(crate) mod return_memory;
pub(crate) mod sigterm;
pub(crate) mod snapshot_progress;
pub(crate) mod systemd;
pub(crate) mod watch_config_file;
