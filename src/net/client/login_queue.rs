//! Admits one login at a time to each endpoint.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// Each endpoint has its own lock, so that an unresponsive member delays no login at another one.
#[derive(Clone, Debug, Default)]
pub(super) struct LoginQueue(Arc<Mutex<HashMap<String, Arc<AsyncMutex<()>>>>>);

impl LoginQueue {
    pub(super) async fn enter(&self, endpoint: &str) -> OwnedMutexGuard<()> {
        let queue = Arc::clone(self.0.lock().entry(endpoint.to_owned()).or_default());
        queue.lock_owned().await
    }
}
