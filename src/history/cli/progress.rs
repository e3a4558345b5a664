//! Shows the progress of a long read: as a bar on a terminal, and otherwise in the log.

use std::future::pending;
use std::io::{IsTerminal as _, stderr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_syncer_archive::read::{ReadProgress, Reader};
use etcd_syncer_net::client::log_if_slow;
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::sleep;

const SHOWN_AFTER: Duration = Duration::from_secs(3);
const DRAW_EVERY: Duration = Duration::from_millis(200);
const LOG_EVERY: Duration = Duration::from_secs(10);
const BAR: &str = "reading the archive {wide_bar} {bytes}/{total_bytes}, {eta} left [{elapsed}]";

/// Reports from another task, because `work` computes for long without yielding.
pub(super) async fn with_progress<T>(reader: &Reader, work: impl Future<Output = T>) -> T {
    let reporter = tokio::spawn(report(reader.progress()));
    let result = work.await;
    reporter.abort();
    // The bar must be gone before the result is printed.
    let _cancelled = reporter.await;
    result
}

/// Reports from another task, because `read` blocks this one.
pub(super) async fn while_reading_snapshot<T>(read: impl FnOnce() -> T) -> T {
    let reporter = tokio::spawn(log_if_slow("reading the snapshot", pending::<()>()));
    let result = read();
    reporter.abort();
    result
}

async fn report(progress: Arc<ReadProgress>) {
    sleep(SHOWN_AFTER).await;
    let total = progress.total.load(Ordering::Relaxed);
    let done = || progress.done.load(Ordering::Relaxed);
    // Only a command that prints nothing meanwhile knows the total.
    if let Ok(style) = ProgressStyle::with_template(BAR)
        && total > 0
        && stderr().is_terminal()
    {
        let bar = ProgressBar::new(total)
            .with_style(style)
            .with_elapsed(SHOWN_AFTER)
            .with_finish(ProgressFinish::AndClear);
        while !bar.is_hidden() {
            bar.set_position(done());
            sleep(DRAW_EVERY).await;
        }
    }
    loop {
        tracing::warn!("still reading the archive ({} so far)", HumanBytes(done()));
        sleep(LOG_EVERY).await;
    }
}
