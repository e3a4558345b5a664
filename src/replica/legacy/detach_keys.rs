//! Upgrades a standby written by an older release, which attached keys to leases. Those leases are
//! no longer renewed, so the keys are detached when the stream is claimed.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::ledger::checkpoint::Phase;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::resolve::{Lease, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;

use crate::keys::key_diff;
use crate::standby::{Failure, Leases, Pages, Standby};
use crate::{CommitError, Replica, WriteError};

/// Keys detached in one transaction.
const KEYS_MAX: usize = 100;

impl<S: Standby + Leases> Replica<S> {
    /// Detaches every key from its lease, keeping its value, and lets the leases expire. If a lease
    /// has already expired with keys that are in the ledger, requests a snapshot to restore them.
    ///
    /// # Cancel safety
    /// Not cancel safe. The next instance resumes the work.
    pub(crate) async fn detach_keys(&mut self) -> Result<(), CommitError> {
        let Some(ended) = self.checkpoint.detaching else {
            return Ok(());
        };
        let mut missing = leased_keys(&self.options.scope, self.state(), ended);
        let mut count = 0;
        let scope = std::sync::Arc::clone(&self.options.scope);
        let landmarks = key_diff::landmarks(&scope, self.state());
        for range in scope.standby_ranges() {
            let mut pages = Pages::new(range.clone(), landmarks.clone());
            while !pages.is_finished() {
                let page = self.writer.page(&mut pages).await?;
                let leased = page.into_iter().filter(|found| {
                    missing.remove(&found.key);
                    found.lease != LeaseId(0)
                });
                let keys: Vec<Bytes> = leased.map(|found| found.key).collect();
                count += keys.len();
                for chunk in keys.chunks(KEYS_MAX) {
                    self.detach(chunk, &mut missing).await?;
                }
            }
        }
        self.checkpoint.detaching = None;
        if !missing.is_empty() {
            self.checkpoint.phase = Phase::BY_CONTENT;
        }
        self.repair(Vec::new()).await?;
        tracing::info!(keys = count, "detached keys from the leases that an older version granted");
        if let Some(key) = missing.first() {
            tracing::warn!(
                keys = missing.len(),
                first = %key.escaped(),
                "keys were deleted when their leases expired: a snapshot of the primary will \
                 restore them"
            );
        }
        Ok(())
    }

    async fn detach(
        &mut self,
        keys: &[Bytes],
        missing: &mut BTreeSet<Bytes>,
    ) -> Result<(), CommitError> {
        let puts = keys.iter().map(|key| Write::attach(key.clone(), LeaseId(0)));
        match self.repair(puts.collect()).await {
            Ok(()) => Ok(()),
            // One of the keys has expired since it was read.
            Err(CommitError::Standby(WriteError::Refused(Failure::Diverged(_)))) => {
                missing.extend(keys.iter().cloned());
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

/// The standby names of all leased keys in the ledger, except those of lease `ended`.
fn leased_keys(scope: &Scope, state: &PrimaryState, ended: LeaseId) -> BTreeSet<Bytes> {
    let leases = state.leases().filter(|(id, _)| *id != ended);
    let keys = leases.flat_map(|(_, lease)| Lease::keys(lease));
    keys.filter_map(|key| scope.to_standby(&Bytes::copy_from_slice(key))).collect()
}
