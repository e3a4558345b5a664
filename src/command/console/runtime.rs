//! The async runtime of a subcommand.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use futures_util::FutureExt as _;

use super::logging;

pub struct Runtime(tokio::runtime::Runtime);

/// Creates the async runtime for a subcommand, and sets up minimal logging if there is none yet.
pub fn runtime() -> Result<Runtime, Fatal> {
    logging::start_minimal_log();
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map(Runtime)
        .map_err(|error| fatal![Cause::Failed, "cannot start the async runtime: {error}"])
}

impl Runtime {
    /// Erases the future's type. Otherwise the whole command is compiled into tokio's `block_on`,
    /// once for each kind of scheduler.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.block_on(work.boxed_local())
    }

    pub fn shutdown_timeout(self, timeout: Duration) {
        self.0.shutdown_timeout(timeout);
    }
}
