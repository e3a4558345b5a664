//! The async runtime of a subcommand.

use std::time::Duration;

use futures_util::FutureExt as _;

pub(super) struct Runtime(pub(super) tokio::runtime::Runtime);

impl Runtime {
    /// Erases the future's type. Otherwise the whole command is compiled into tokio's `block_on`,
    /// once for each kind of scheduler.
    pub(super) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.block_on(work.boxed_local())
    }

    pub(super) fn shutdown_timeout(self, timeout: Duration) {
        self.0.shutdown_timeout(timeout);
    }
}
