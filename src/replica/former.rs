//! Revokes the leases that release 61993ad left in the standby. IO.
//!
//! They have the ids of the primary's leases and a TTL of their own. etcd cannot change a TTL, so a
//! promotion must revoke each one before it can grant it, and etcd commits to its disk for each
//! revoke, however many are in flight. The stream does that work ahead: while it is idle, and after
//! each batch that leaves no backlog.
//!
//! It revokes one at a time, as a revoke has no guard: one that arrives after a promotion would
//! delete the keys of a live lease.

use super::standby::{Leases, Standby};
use super::ttls::RAISED_MAX;
use super::writer::LeaseCall;
use super::{Replica, WriteError};
use crate::pipeline::resolve::Lease;
use crate::pipeline::scope::Prefixes;

impl<S: Standby + Leases> Replica<S> {
    /// Lists the candidates. In a standby with clients of its own they are left to expire.
    pub(super) async fn find_former_leases(&mut self) {
        if *self.options.scope.prefixes() != Prefixes::default() || self.state().leases().len() == 0
        {
            return;
        }
        match self.writer.standby().granted().await {
            Ok(mut granted) => {
                granted.retain(|lease| self.state().lease(*lease).is_some());
                if !granted.is_empty() {
                    tracing::info!(
                        leases = granted.len(),
                        "looking for leases of an older release"
                    );
                }
                self.former = granted;
            }
            Err(failure) => {
                tracing::debug!(error = %failure, "leases of an older release are left to run out");
            }
        }
    }

    /// Revokes the next one, if any is left.
    pub(super) async fn end_former_lease(&mut self) -> Result<(), WriteError> {
        let Some(lease) = self.former.pop() else {
            return Ok(());
        };
        let ttl = self.state().lease(lease).map_or(0, Lease::ttl);
        // Without an answer it is left to run out.
        let looked = self.writer.standby().look(&[lease]).await;
        let found = looked.unwrap_or_default().into_iter().flatten().next();
        // A switch-over grants them with the primary's TTL.
        if found.is_some_and(|found| !found.has_keys && found.ttl > ttl.max(RAISED_MAX)) {
            self.writer.call(lease, LeaseCall::Revoke).await?;
        }
        if self.former.is_empty() {
            tracing::info!("no lease of an older release is left in the standby");
        }
        Ok(())
    }
}
