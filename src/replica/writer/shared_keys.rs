//! Writes that only a stream with a shared scope makes: restoring its keys after another writer
//! deleted them, and deleting all of them on a restart from the beginning of the log.

use std::sync::Arc;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::{PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::ledger::checkpoint::Phase;
use etcd_syncer_model::pipeline::plan::Write;

use super::lease_attach::LeaseAttacher;
use crate::keys::key_diff;
use crate::standby::{Leases, Standby};
use crate::{CommitError, Replica, WriteError};

const KEYS_AT_ONCE: usize = 500;

impl<S: Standby + Leases> Replica<S> {
    /// The standby's revision after the last write.
    pub fn standby_revision(&self) -> i64 {
        self.aligner.standby_revision()
    }

    /// Requests an immediate recount of the other writers' keys.
    pub fn request_survey(&self) {
        self.status.other_writers.outdated.notify_one();
    }

    /// Restores the stream's keys that other writers have deleted.
    pub(crate) async fn restore_deleted_keys(&mut self) -> Result<(), CommitError> {
        let deleted = self.status.other_writers.deleted.send_replace([].into());
        let is_ours = |name: &Bytes| {
            let key = self.options.scope.to_primary(name);
            key.is_some_and(|key| self.state().key(&key).is_some())
        };
        let ours = deleted.into_iter().filter(is_ours).collect();
        self.restore_shared_keys(ours).await
    }

    /// Rewrites keys from their private copies, except where another writer's key exists.
    pub async fn restore_shared_keys(&mut self, keys: Vec<Bytes>) -> Result<(), CommitError> {
        for chunk in keys.chunks(KEYS_AT_ONCE) {
            // A key without a copy is skipped, because its batch has not been written yet.
            let mut puts =
                LeaseAttacher::new(chunk.iter().map(|key| (key.clone(), LeaseId(0))).collect());
            while let Some(writes) = puts.next_puts() {
                puts.handle_result(match self.repair(writes).await {
                    Err(CommitError::Standby(refused @ WriteError::Refused(_))) => Err(refused),
                    written => Ok(written?),
                })?;
            }
        }
        Ok(())
    }

    /// Deletes all shared keys of the stream, page by page: each key needs its own comparison, so
    /// one transaction may be too small.
    pub(crate) async fn delete_shared_keys(&mut self) -> Result<(), CommitError> {
        let scope = Arc::clone(&self.options.scope);
        if !scope.is_shared() {
            return Ok(());
        }
        let landmarks = key_diff::landmarks(&scope, self.state());
        for range in scope.standby_ranges() {
            let mut pager =
                Pager::new(range.clone(), PageSize::Keys(KEYS_AT_ONCE), landmarks.clone());
            while let Some(request) = pager.request() {
                let page = self.writer.revisions(&request.range, request.limit).await?;
                pager.advance(&request, PageSummary::of_keys(&request, &page));
                if page.is_empty() {
                    continue;
                }
                self.checkpoint.phase = Phase::BY_CONTENT;
                let deletes =
                    page.iter().map(|(key, _)| Write::Delete(KeyRange::single(key))).collect();
                self.repair(deletes).await?;
            }
        }
        Ok(())
    }
}
