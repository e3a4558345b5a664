//! Detects whether all members of a cluster run etcd 3.5 or later, which password hashes and
//! `AuthStatus` require.

use std::time::Duration;

use etcd_syncer_base::etcd::pb::etcdpb;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::KnownError;
use super::{Cluster, Failure};

/// How long to wait for a cluster version. A new cluster agrees on one about 4 s after it starts,
/// but never does while one of its initial members has not joined.
const CLUSTER_VERSION_TIMEOUT: Duration = Duration::from_secs(30);

const DOWNGRADE: &str = "/etcdserverpb.Maintenance/Downgrade";
const DOWNGRADE_VALIDATE: i32 = 0;

const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";

impl Cluster {
    /// Returns whether auth is enabled, and the auth revision. None unless all members are known to
    /// run 3.5 or later, because the request crashes members of 3.4.0 to 3.4.30.
    pub async fn auth_status(&self) -> Result<Option<(bool, u64)>, Failure> {
        if self.accepts_password_hashes().await != Ok(true) {
            return Ok(None);
        }
        let status: etcdpb::AuthStatusResponse =
            self.send_with_retry(AUTH_STATUS, &etcdpb::AuthStatusRequest {}).await?;
        Ok(Some((status.enabled, status.auth_revision)))
    }

    /// True if a password can be set by its hash, which requires 3.5 or later on all members.
    ///
    /// # Errors
    /// As [`Cluster::call`], and while the members have not agreed on a cluster version.
    pub fn accepts_password_hashes(&self) -> BoxFuture<'_, Result<bool, Failure>> {
        Box::pin(async move {
            let version = self.try_status().await?.version;
            let mut numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
            match (numbers.next(), numbers.next()) {
                (Some(3), Some(minor)) => self.is_at_least_3_5(minor).await,
                (Some(major), Some(_)) => Ok(major > 3),
                _ => Ok(false),
            }
        })
    }

    /// Checks the cluster version, which is that of the oldest member. A 3.4 member silently drops
    /// password hashes, even from entries that other members propose. Any client can find out the
    /// cluster version by validating a downgrade: only the minor version just below it is a valid
    /// target.
    ///
    /// # Source
    /// etcd `server/etcdserver/v3_server.go`, downgradeValidate; `server.go`, monitorVersions: a
    /// new cluster has version 3.0 until all members have reported their versions, about 4 s later.
    async fn is_at_least_3_5(&self, member_minor: u32) -> Result<bool, Failure> {
        if member_minor < 5 {
            return Ok(false);
        }
        for minor in (4..=member_minor).rev() {
            let request = etcdpb::DowngradeRequest {
                action: DOWNGRADE_VALIDATE,
                version: format!("3.{}.0", minor - 1),
            };
            let asked: Result<etcdpb::AuthDone, _> = self.send(DOWNGRADE, &request).await;
            let is_at_least_3_5 = match asked {
                Ok(_) => minor > 4,
                Err(why) if why.is(KnownError::DOWNGRADE_IN_PROGRESS) => minor > 5,
                Err(why) if why.is(KnownError::INVALID_DOWNGRADE_TARGET) => continue,
                Err(why) if why.is(KnownError::CLUSTER_VERSION_NOT_FOUND) => break,
                Err(other) => return Err(other),
            };
            self.endpoint_state.lock().no_version_since = None;
            return Ok(is_at_least_3_5);
        }
        let since = *self.endpoint_state.lock().no_version_since.get_or_insert_with(Instant::now);
        if since.elapsed() < CLUSTER_VERSION_TIMEOUT {
            return Err(Failure::NotApplied(
                "its members have not agreed on a cluster version yet, so it is unknown whether \
                 the cluster accepts password hashes"
                    .into(),
            ));
        }
        Ok(false)
    }
}
