//! The trait for the standby's leases and alarms, used by the lock, signals and promotion.

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};

use super::{Failure, GrantedLease};

/// etcd's Lease API and its list of alarms. Each call is one attempt.
pub trait Leases: Send {
    /// Grants leases concurrently, with TTLs in seconds. [`Failure::AlreadyDone`] for a lease that
    /// exists.
    fn grant(
        &mut self,
        leases: &[(LeaseId, i64)],
    ) -> impl Future<Output = Vec<Result<(), Failure>>> + Send;

    /// Lists all leases.
    fn list_leases(&mut self) -> impl Future<Output = Result<Vec<LeaseId>, Failure>> + Send;

    /// Queries leases concurrently. `None` for a lease that does not exist.
    fn query_leases(
        &mut self,
        leases: &[LeaseId],
    ) -> impl Future<Output = Result<Vec<Option<GrantedLease>>, Failure>> + Send;

    /// Whether the lease exists.
    fn is_granted(&mut self, lease: LeaseId) -> impl Future<Output = Result<bool, Failure>> + Send {
        async move {
            let found = self.query_leases(&[lease]).await?;
            Ok(found.into_iter().flatten().next().is_some())
        }
    }

    /// Renews leases and returns their TTLs. `None` for a lease that does not exist.
    fn renew(
        &mut self,
        leases: &[LeaseId],
    ) -> impl Future<Output = Result<Vec<Option<i64>>, Failure>> + Send;

    /// Revokes leases, which deletes their keys.
    fn revoke(&mut self, leases: &[LeaseId]) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Skips a lease with keys. It belongs to another client, and revoking it would delete them.
    fn revoke_without_keys(
        &mut self,
        leases: Vec<LeaseId>,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        async move {
            let found = self.query_leases(&leases).await?;
            let idle: Vec<LeaseId> = leases
                .into_iter()
                .zip(found)
                .filter(|(_, found)| found.is_some_and(|found| !found.has_keys))
                .map(|(lease, _)| lease)
                .collect();
            self.revoke(&idle).await
        }
    }

    /// The active alarms, by member and type.
    fn alarms(
        &mut self,
    ) -> impl Future<Output = Result<Vec<(MemberId, AlarmType)>, Failure>> + Send;
}
