//! Polls a condition until it holds or a deadline passes. Tests use this instead of fixed sleeps.

use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::time::{Instant, sleep, timeout_at};

/// An error that makes retrying pointless: [`eventually`] returns it immediately.
#[derive(Debug)]
pub struct Fatal(String);

impl Fatal {
    /// Wraps `error`, with its causes.
    pub fn because(error: &anyhow::Error) -> anyhow::Error {
        anyhow::Error::new(Self(format!("{error:#}")))
    }
}

impl std::fmt::Display for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Fatal {}

/// How long a test waits for a condition before it fails. This only detects a hang.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// A bound on how long something may take. It applies in the `bounds` part of `make soak`, which
/// runs one test at a time, and is [`PATIENCE`] otherwise.
pub fn bound(limit: Duration) -> Duration {
    match std::env::var_os("ETCD_SYNCER_TEST_BOUNDS") {
        Some(_) => limit,
        None => PATIENCE,
    }
}

/// The longest pause after a slow attempt.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Retries `attempt` until it succeeds. The pause grows from 5 to 200 ms; after a slow attempt it
/// is twice the attempt's duration, up to one second.
///
/// # Errors
/// At the deadline, with `what` and the last attempt's error. A [`Fatal`] error is returned
/// immediately.
pub async fn eventually<T>(
    what: &str,
    within: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let deadline = Instant::now() + within;
    let mut pause = Duration::from_millis(5);
    let mut last = anyhow!("the first attempt did not finish in time");
    loop {
        let started = Instant::now();
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) if error.is::<Fatal>() => {
                return Err(error.context(format!("waiting until {what}")));
            }
            Ok(Err(error)) => last = error,
            Err(_) => {
                return Err(last.context(format!("still waiting until {what} after {within:?}")));
            }
        }
        // Leave CPU time for the process that the test is waiting for.
        let delay = pause.max((2 * started.elapsed()).min(DELAY_MAX));
        if Instant::now() + delay >= deadline {
            return Err(last.context(format!("still waiting until {what} after {within:?}")));
        }
        sleep(delay).await;
        pause = (pause * 2).min(Duration::from_millis(200));
    }
}
