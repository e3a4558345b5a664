//! The seam for leases and alarms, which the lock and a promotion touch.

use std::future::Future;

use etcd_client::AlarmType;

use super::{Failure, Granted};
use crate::etcd::ids::{LeaseId, MemberId};

/// The part of etcd's client API that is about leases and alarms. Each call is one attempt.
pub trait Leases: Send {
    /// Grants leases with these TTLs in seconds, many at a time. [`Failure::Already`] for one that
    /// exists.
    fn grant(
        &mut self,
        leases: &[(LeaseId, i64)],
    ) -> impl Future<Output = Vec<Result<(), Failure>>> + Send;

    /// All leases that exist.
    fn granted(&mut self) -> impl Future<Output = Result<Vec<LeaseId>, Failure>> + Send;

    /// Looks at leases, many at a time; None for one that does not exist.
    fn look(
        &mut self,
        leases: &[LeaseId],
    ) -> impl Future<Output = Result<Vec<Option<Granted>>, Failure>> + Send;

    /// Whether a lease exists.
    fn is_granted(&mut self, lease: LeaseId) -> impl Future<Output = Result<bool, Failure>> + Send {
        async move {
            let looked = self.look(&[lease]).await?;
            Ok(looked.into_iter().flatten().next().is_some())
        }
    }

    /// Renews leases; the TTL of each, None for one that does not exist.
    fn renew(
        &mut self,
        leases: &[LeaseId],
    ) -> impl Future<Output = Result<Vec<Option<i64>>, Failure>> + Send;

    /// Ends leases and deletes their keys.
    fn revoke(&mut self, leases: &[LeaseId]) -> impl Future<Output = Result<(), Failure>> + Send;

    /// The raised alarms: member, and type of the alarm.
    fn alarms(
        &mut self,
    ) -> impl Future<Output = Result<Vec<(MemberId, AlarmType)>, Failure>> + Send;
}
