//! Announces in the standby that this instance is waiting for the lock. IO.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::client::{Cluster, Failure, Role};
use crate::config::Config;
use crate::etcd::ids::LeaseId;
use crate::source::Identity;
use crate::status::{Board, Phase, waiting_lease};

const TTL_SECONDS: i64 = 10;
const RENEW_EVERY: Duration = Duration::from_secs(3);
/// A takeover does not wait longer for the revocation, because the lease expires anyway.
const REVOKE_TIMEOUT: Duration = Duration::from_millis(200);

/// A lease without keys, read by `status` and by an active instance that cannot reach the primary.
pub(super) struct Presence {
    standby: Cluster,
    lease: LeaseId,
    may_exist: bool,
}

impl Presence {
    pub(super) fn new(config: &Config, identity: Identity) -> Self {
        let url = match identity {
            // Such instances do not know each other's URLs, so they share one lease.
            Identity::Client => String::new(),
            Identity::Member { .. } => config.url(),
        };
        Self {
            standby: config.standby.cluster(Role::STANDBY, Duration::ZERO),
            lease: waiting_lease(&config.replica.stream, &url),
            may_exist: false,
        }
    }

    /// Keeps the lease alive while another instance holds the lock.
    pub(super) async fn announce(&mut self, board: &Board) -> Infallible {
        loop {
            // Sleeps first, so that a short wait after a restart leaves no trace.
            sleep(RENEW_EVERY).await;
            let waits = matches!(*board.phase.borrow(), Phase::Waiting(_));
            if waits && let Err(failure) = self.renew().await {
                tracing::debug!(
                    error = %failure,
                    "cannot register this passive instance in the standby"
                );
                self.standby.switch_endpoint();
            }
        }
    }

    /// True if a waiting instance keeps this lease alive.
    pub(super) async fn is_announced(&self) -> bool {
        let found = self.standby.describe_leases(&[self.lease]).await;
        let found = found.inspect_err(|_| self.standby.switch_endpoint());
        found.is_ok_and(|found| found.iter().any(Option::is_some))
    }

    async fn renew(&mut self) -> Result<(), Failure> {
        self.may_exist = true;
        let ttls = self.standby.renew(&[self.lease]).await?;
        if ttls.iter().any(Option::is_some) {
            return Ok(());
        }
        let granted = self.standby.grant(&[(self.lease, TTL_SECONDS)]).await;
        granted.into_iter().collect()
    }

    pub(super) async fn withdraw(self) {
        let leases = [self.lease];
        let revoking = self.standby.revoke(&leases);
        if self.may_exist && timeout(REVOKE_TIMEOUT, revoking).await != Ok(Ok(())) {
            tracing::debug!("cannot revoke the passive instance's lease, leaving it to expire");
        }
    }
}
