//! Revokes the leases that release 61993ad left in the standby. The replication loop calls this
//! while idle, and after each batch that leaves no backlog.
//!
//! Those leases have the primary's ids but a different TTL. etcd cannot change a TTL, so a
//! promotion would have to revoke each lease before granting it, and etcd commits to disk for each
//! revoke, however many are in flight. Revoking them in advance keeps the promotion short.
//!
//! Leases are revoked one at a time, because a revoke has no guard: one that arrived after a
//! promotion would delete the keys of a live lease.

use crate::pipeline::resolve::Lease;
use crate::pipeline::scope::Prefixes;
use crate::replica::lookup::lease_ttl::MIN_TTL_UPPER_BOUND;
use crate::replica::writer::LeaseCall;
use crate::replica::{Replica, WriteError};
use crate::standby::{Leases, Standby};

impl<S: Standby + Leases> Replica<S> {
    /// Lists the candidates. If the standby may have clients of its own, the leases are left to
    /// expire instead.
    pub(in crate::replica) async fn find_legacy_leases(&mut self) {
        if *self.options.scope.prefixes() != Prefixes::default() || self.state().leases().len() == 0
        {
            return;
        }
        match self.writer.standby().list_leases().await {
            Ok(mut granted) => {
                granted.retain(|lease| self.state().lease(*lease).is_some());
                if !granted.is_empty() {
                    tracing::info!(
                        leases = granted.len(),
                        "looking for leases of an older release"
                    );
                }
                self.legacy_leases = granted;
            }
            Err(failure) => {
                tracing::debug!(error = %failure, "leases of an older release are left to run out");
            }
        }
    }

    /// Revokes the next candidate, if there is one.
    pub(in crate::replica) async fn revoke_legacy_lease(&mut self) -> Result<(), WriteError> {
        let Some(lease) = self.legacy_leases.pop() else {
            return Ok(());
        };
        let ttl = self.state().lease(lease).map_or(0, Lease::ttl);
        // If the query fails, the lease is left to expire.
        let looked = self.writer.standby().query_leases(&[lease]).await;
        let found = looked.unwrap_or_default().into_iter().flatten().next();
        // Keep a lease with the primary's TTL: a switchover may have granted it in advance.
        if found.is_some_and(|found| !found.has_keys && found.ttl > ttl.max(MIN_TTL_UPPER_BOUND)) {
            self.writer.call_lease(lease, LeaseCall::Revoke).await?;
        }
        if self.legacy_leases.is_empty() {
            tracing::info!("no lease of an older release is left in the standby");
        }
        Ok(())
    }
}
