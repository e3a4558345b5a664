//! Revokes the leases that release 61993ad left in the standby. The replication loop calls this
//! while idle, and after each batch that leaves no backlog.
//!
//! Those leases have the primary's ids but a different TTL. etcd cannot change a TTL, so a
//! promotion would have to revoke each lease before granting it, and etcd commits to disk for each
//! revoke, however many are in flight. Revoking them in advance keeps the promotion short.
//!
//! Leases are revoked one at a time, because a revoke has no guard: one that arrived after a
//! promotion would delete the keys of a live lease.

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_model::pipeline::resolve::{Lease, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;

use crate::exactly_once_writer::{LeaseCall, StreamWriter};
use crate::query_primary::ttl_checks::MIN_TTL_UPPER_BOUND;
use crate::standby::{Leases, Standby};
use crate::write_error::WriteError;

/// Leases that an older release of etcd-syncer may have left in the standby.
#[derive(Debug, Default)]
pub(crate) struct LegacyLeases {
    candidates: Vec<LeaseId>,
}

impl LegacyLeases {
    pub(crate) fn is_empty(&self) -> bool {
        self.candidates.is_empty()
    }

    /// Lists the candidates. If the standby may have clients of its own, the leases are left to
    /// expire instead.
    pub(crate) async fn find(
        &mut self,
        standby: &mut impl Leases,
        scope: &Scope,
        state: &PrimaryState,
    ) {
        if !scope.is_whole() || state.leases().len() == 0 {
            return;
        }
        match standby.list_leases().await {
            Ok(mut granted) => {
                granted.retain(|lease| state.lease(*lease).is_some());
                if !granted.is_empty() {
                    tracing::info!(
                        leases = granted.len(),
                        "checking for leases that an older version granted"
                    );
                }
                self.candidates = granted;
            }
            Err(failure) => {
                tracing::debug!(
                    error = %failure,
                    "cannot revoke the leases of an older version, leaving them to expire"
                );
            }
        }
    }

    /// Revokes the next candidate, if there is one.
    pub(crate) async fn revoke_next(
        &mut self,
        writer: &mut StreamWriter<impl Standby + Leases>,
        state: &PrimaryState,
    ) -> Result<(), WriteError> {
        let Some(lease) = self.candidates.pop() else {
            return Ok(());
        };
        let ttl = state.lease(lease).map_or(0, Lease::ttl);
        // If the query fails, the lease is left to expire.
        let queried = writer.standby().query_leases(&[lease]).await;
        let found = queried.unwrap_or_default().into_iter().flatten().next();
        // Keep a lease with the primary's TTL: a switchover may have granted it in advance.
        if found.is_some_and(|found| !found.has_keys && found.ttl > ttl.max(MIN_TTL_UPPER_BOUND)) {
            writer.call_lease(lease, LeaseCall::Revoke).await?;
        }
        if self.candidates.is_empty() {
            tracing::info!("no leases of an older version remain in the standby");
        }
        Ok(())
    }
}
