//! Admits one login at a time to each endpoint.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// Each endpoint has its own lock, so that an unresponsive member delays no login at another one.
#[derive(Clone, Debug, Default)]
pub(super) struct LoginQueue(Arc<Mutex<HashMap<String, Arc<AsyncMutex<()>>>>>);

impl LoginQueue {
    pub(super) async fn enter(&self, endpoint: &str) -> OwnedMutexGuard<()> {
        self.lock_of(endpoint).lock_owned().await
    }

    fn lock_of(&self, endpoint: &str) -> Arc<AsyncMutex<()>> {
        // Poisoning is harmless: lock holders only insert an entry.
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(locks.entry(endpoint.to_owned()).or_default())
    }
}
