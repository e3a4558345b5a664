//! Mutual exclusion between a command that unfreezes the primary and a command that opens
//! the standby, so that clients can never write to both clusters.
//!
//! ```text
//! unfreeze: grant a lease in the standby --> not fenced? --> clear the alarms --> revoke it
//! open:     fence the standby --> no such lease? --> primary accepts no writes? --> open
//! ```
//!
//! Each command writes its own marker before it checks for the other's, so at least one of two
//! concurrent commands sees the other.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_replica::standby::{
    EtcdStandby, Failure, Leases as _, Standby as _, unfreeze_lease_id,
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::context::clusters::Clusters;

/// The lease's TTL in seconds, which is how long it outlives a command that crashed.
const TTL: u32 = 10;
/// How much of the TTL must be left when the last request is sent.
const MARGIN: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(50);
/// How long requests to a newly fenced standby are retried: its leader may have changed.
const RETRY_FOR: Duration = Duration::from_secs(30);

/// The lock for unfreezing the primary. While it is held, no command opens the standby.
pub(crate) struct UnfreezeLock {
    standby: EtcdStandby,
    /// `None` if the standby is out of space, in which case it cannot be fenced either.
    lease: Option<LeaseId>,
    until: Instant,
}

/// Acquires the lock that keeps other commands from opening the standby. The caller must then check
/// whether the standby is already fenced.
pub(crate) async fn acquire_unfreeze_lock(clusters: &Clusters) -> Result<UnfreezeLock, Failure> {
    let mut standby = clusters.standby().await?;
    let lease = unfreeze_lease_id(clusters.freeze_owner());
    let deadline = Instant::now() + Duration::from_secs(2 * u64::from(TTL));
    loop {
        let until = Instant::now() + Duration::from_secs(u64::from(TTL)) - MARGIN;
        let lease = match standby.grant(&[(lease, i64::from(TTL))]).await.pop() {
            Some(Err(Failure::AlreadyDone(_))) if Instant::now() < deadline => {
                sleep(POLL_EVERY).await;
                continue;
            }
            Some(Err(Failure::NoSpace(_))) => None,
            Some(Err(failure)) => return Err(failure),
            Some(Ok(())) | None => Some(lease),
        };
        return Ok(UnfreezeLock { standby, lease, until });
    }
}

/// Waits until no command holds the lock. A holder may have missed that the standby is fenced, and
/// may be unfreezing the primary.
pub(crate) async fn wait_for_unfreeze(clusters: &Clusters) -> Result<(), Failure> {
    let mut standby = clusters.standby().await?;
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match standby.is_granted(unfreeze_lease_id(clusters.freeze_owner())).await {
            Ok(false) => return Ok(()),
            Ok(true) => {}
            Err(failure) if failure.is_retryable() && Instant::now() < deadline => {
                standby.try_another_endpoint();
            }
            Err(failure) => return Err(failure),
        }
        sleep(POLL_EVERY).await;
    }
}

impl UnfreezeLock {
    /// Runs `unfreezing` with a deadline shortly before the lease expires, then releases the lock.
    pub(crate) async fn finish<T>(
        mut self,
        unfreezing: impl Future<Output = Result<T, Fatal>>,
    ) -> Result<T, Fatal> {
        let done = timeout_at(self.until, unfreezing).await;
        if let Some(lease) = self.lease
            && let Err(failure) = self.standby.revoke(&[lease]).await
        {
            tracing::debug!(error = %failure, "cannot release the unfreeze lock; its lease will \
                                               expire");
        }
        done.unwrap_or_else(|_| {
            Err(fatal![
                Cause::Failed,
                "unfreezing the primary took longer than {TTL} s",
                hint = "run this command again"
            ])
        })
    }
}
