//! Which release all members of a cluster have.

use std::time::{Duration, Instant};

use super::{Cluster, Failure};
use crate::etcd::pb::etcdpb;

/// A cluster agrees on its version some 4 s after its start, and not while a member that it was
/// made with has never come.
const UNSETTLED_MAX: Duration = Duration::from_secs(30);

const DOWNGRADE: &str = "/etcdserverpb.Maintenance/Downgrade";
const DOWNGRADE_VALIDATE: i32 = 0;

const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";

impl Cluster {
    /// Whether auth is enabled, and its revision; none unless all members are known to survive the
    /// question.
    pub async fn auth_status(&self) -> Result<Option<(bool, u64)>, Failure> {
        if self.takes_hashes().await != Ok(true) {
            return Ok(None);
        }
        let status: etcdpb::AuthStatusResponse = self
            .ask_for(AUTH_STATUS, &etcdpb::AuthStatusRequest {})
            .await?;
        Ok(Some((status.enabled, status.auth_revision)))
    }

    /// Whether the hash of a password can be set: whether all members run 3.5 or later.
    ///
    /// # Errors
    /// As [`Cluster::call`], and while the members have not agreed on a version.
    pub async fn takes_hashes(&self) -> Result<bool, Failure> {
        let asked = self.call(|mut to| async move { to.client.status().await });
        let version = asked.await?.version().to_owned();
        let mut numbers = version
            .split('.')
            .map(|part| part.parse::<u32>().unwrap_or(0));
        match (numbers.next(), numbers.next()) {
            (Some(3), Some(minor)) => self.is_at_least_3_5(minor).await,
            (Some(major), Some(_)) => Ok(major > 3),
            _ => Ok(false),
        }
    }

    /// A member of 3.4 drops hashes in silence, also out of entries that others propose. The
    /// version of the cluster is that of its oldest member, and is told to any client that asks
    /// whether it could go down by one.
    ///
    /// # Source
    /// etcd `server/etcdserver/v3_server.go`, downgradeValidate; `server.go`, monitorVersions: a
    /// new cluster has version 3.0 until all its members have told theirs, some 4 s later.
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
                Err(why) if why.reason().contains("downgrade job in progress") => minor > 5,
                Err(why) if why.reason().contains("invalid downgrade target version") => continue,
                Err(why) if why.reason().contains("cluster version not found") => break,
                Err(other) => return Err(other),
            };
            self.place().unsettled_since = None;
            return Ok(is_at_least_3_5);
        }
        let since = *self
            .place()
            .unsettled_since
            .get_or_insert_with(Instant::now);
        if since.elapsed() < UNSETTLED_MAX {
            return Err(Failure::NotApplied(
                "its members have not agreed on a version of the cluster yet; until then it is not \
                 known whether it takes hashes of passwords"
                    .to_owned(),
            ));
        }
        Ok(false)
    }
}
