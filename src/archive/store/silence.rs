//! Gives up on a store that has stopped responding, while a transfer may take as long as it makes
//! progress. IO.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::timeout;

/// The default has no limit.
#[derive(Clone, Default)]
pub(super) struct SilenceLimit {
    limit: Option<Duration>,
    /// Later requests fail at once, so that their waits do not add up.
    is_exceeded: Arc<AtomicBool>,
}

impl SilenceLimit {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit: Some(limit), is_exceeded: Arc::default() }
    }

    /// Waits for a response, or for its next part.
    pub(super) async fn wait<T>(
        &self,
        response: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let Some(limit) = self.limit else {
            return Ok(response.await?);
        };
        if !self.is_exceeded.load(Ordering::Relaxed)
            && let Ok(response) = timeout(limit, response).await
        {
            return Ok(response?);
        }
        self.is_exceeded.store(true, Ordering::Relaxed);
        let text = format!("the store does not respond within {limit:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    }
}
