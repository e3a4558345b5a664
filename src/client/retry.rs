//! Retries with backoff until a deadline, and periodic log messages for operations that take long.

use std::fmt::Display;
use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

use crate::etcd::backoff::Backoff;

/// The reason for a wait is first logged after this delay, and then repeated at the interval below.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(3);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// Paces the attempts of a retry loop until a deadline.
#[derive(Debug)]
pub struct RetryTimer {
    began: Instant,
    patience: Duration,
    next_log_after: Duration,
    backoff: Backoff,
}

impl RetryTimer {
    /// The deadline is `patience` from now.
    #[must_use]
    pub fn new(patience: Duration) -> Self {
        Self {
            began: Instant::now(),
            patience,
            next_log_after: FIRST_LOG_DELAY,
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
        }
    }

    /// Sleeps before the next attempt. Returns false at once if the sleep would pass the deadline.
    /// For the log, `what` describes the awaited event and `why` is the last attempt's error.
    pub async fn wait_for_retry(&mut self, what: &str, why: &(dyn Display + Sync)) -> bool {
        let wait = self.backoff.next_wait();
        let passed = self.began.elapsed();
        if passed + wait > self.patience {
            return false;
        }
        if passed >= self.next_log_after {
            self.next_log_after = passed + LOG_INTERVAL;
            let (now, most) = (passed.as_secs(), self.patience.as_secs());
            tracing::warn!("waiting for {what} for {now} s now, at most {most} s: {why}");
        }
        tokio::time::sleep(wait).await;
        true
    }
}

/// Awaits `work`, and logs a warning at intervals while it is still running.
pub async fn log_if_slow<T>(what: &str, work: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let mut word = tokio::time::interval_at(began + FIRST_LOG_DELAY, LOG_INTERVAL);
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return done,
            _ = word.tick() => {
                tracing::warn!("still {what}, for {} s now", began.elapsed().as_secs());
            }
        }
    }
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
        assert!(
            !RetryTimer::new(Duration::ZERO)
                .wait_for_retry("a test", &"no")
                .await
        );
    }
}
