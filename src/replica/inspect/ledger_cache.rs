//! Keeps a stream's ledger in memory between the steps of a command. Only the first read takes time
//! in proportion to the number of keys; later ones apply the journals that were written since.

use std::sync::Arc;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::Loaded;
use tokio::sync::{Mutex, OwnedMappedMutexGuard, OwnedMutexGuard};

use super::LedgerParts;
use super::read_ledger_unclaimed::{RecordedState, read_since};
use crate::standby::Standby;

/// Clones share the ledger. A read that fails or is cancelled leaves the cache empty.
#[derive(Clone, Debug, Default)]
pub struct LedgerCache(Arc<Mutex<Option<RecordedState>>>);

pub type LockedState = OwnedMappedMutexGuard<Option<RecordedState>, RecordedState>;

impl LedgerCache {
    /// The state at the current checkpoint. Other calls wait until the result is dropped.
    pub async fn read<S: Standby>(
        &self,
        standby: &mut S,
        stream: &str,
    ) -> Result<LockedState, Fatal> {
        let mut cached = Arc::clone(&self.0).lock_owned().await;
        let earlier = cached.take().map(RecordedState::into_loaded);
        let current = read_since(standby, stream, LedgerParts::Everything, earlier).await?;
        Ok(OwnedMutexGuard::map(cached, |cached| cached.insert(current)))
    }

    /// Empties the cache, after any read that is in progress.
    pub(crate) async fn take(&self) -> Option<Loaded> {
        self.0.lock().await.take().map(RecordedState::into_loaded)
    }
}
