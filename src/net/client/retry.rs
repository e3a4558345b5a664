//! Retries with backoff until a deadline, and periodic log messages for operations that take long.

use std::convert::Infallible;
use std::fmt::Display;
use std::future::Future;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use tokio::time::Instant;

use crate::backoff::Backoff;

/// The reason for a wait is first logged after this delay, and then repeated at the interval below.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(3);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// Paces the attempts of a retry loop until a deadline.
#[derive(Debug)]
pub struct RetryTimer {
    began: Instant,
    timeout: Duration,
    next_log_after: Duration,
    backoff: Backoff,
}

impl RetryTimer {
    /// The deadline is `timeout` from now.
    pub fn new(timeout: Duration) -> Self {
        Self {
            began: Instant::now(),
            timeout,
            next_log_after: FIRST_LOG_DELAY,
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
        }
    }

    /// Sleeps before the next attempt. Returns false at once if the sleep would pass the deadline.
    /// For the log, `what` describes the awaited event and `why` is the last attempt's error.
    pub fn wait_for_retry<'a>(
        &'a mut self,
        what: &'a str,
        why: &'a (dyn Display + Sync),
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let wait = self.backoff.next_wait();
            let passed = self.began.elapsed();
            if passed + wait > self.timeout {
                return false;
            }
            if passed >= self.next_log_after {
                self.next_log_after = passed + LOG_INTERVAL;
                let now = passed.as_secs();
                let most = self.timeout.as_secs();
                tracing::warn!("waiting for {what} ({now} s elapsed, timeout {most} s): {why}");
            }
            tokio::time::sleep(wait).await;
            true
        })
    }
}

/// Awaits `work`, and logs a warning at intervals while it is still running.
///
/// Slow work is usually a whole step of a command, so this function moves its future to the heap.
pub fn log_if_slow<T>(what: &str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    let work = Box::pin(work);
    async move {
        let warnings = warn_at_intervals(what, Instant::now());
        match select(work, warnings).await {
            Either::Left((done, _)) => done,
            Either::Right((never, _)) => match never {},
        }
    }
}

fn warn_at_intervals(what: &str, began: Instant) -> BoxFuture<'_, Infallible> {
    Box::pin(async move {
        let mut interval = tokio::time::interval_at(began + FIRST_LOG_DELAY, LOG_INTERVAL);
        loop {
            interval.tick().await;
            tracing::warn!("still {what} ({} s elapsed)", began.elapsed().as_secs());
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_stop_at_the_deadline() {
        let mut wait = RetryTimer::new(Duration::from_secs(5));
        let began = Instant::now();
        let mut attempts = 1;
        while wait.wait_for_retry("a test", &"no").await {
            attempts += 1;
        }
        assert!(attempts > 5, "{attempts}");
        let took = began.elapsed();
        assert!((4..=5).contains(&took.as_secs()), "{took:?}");
        assert!(!RetryTimer::new(Duration::ZERO).wait_for_retry("a test", &"no").await);
    }
}
