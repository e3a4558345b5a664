//! Reads the size of a member's database and its quota.
//!
//! # Source
//! etcd `server/storage/quota.go`. The status has the quota since 3.6, and all versions export it
//! as a metric. Unlike the member's flags, both include its environment and configuration file.

use etcd_syncer_net::client::{Cluster, MemberStatus};

use super::member_metric::member_metric;

const QUOTA_METRIC: &str = "etcd_server_quota_backend_bytes";

/// The size of a member's database and its quota, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The size without the free pages, which etcd uses again before the file grows.
    pub used: u64,
    pub quota: u64,
}

impl Space {
    /// What etcd stores with a key and its value. A padding revision is little more than that.
    pub const RECORD_BYTES: u64 = 64;

    pub fn free(self) -> u64 {
        self.quota.saturating_sub(self.used)
    }

    /// True beyond four fifths of the quota.
    pub fn is_nearly_full(self) -> bool {
        self.free() < self.quota / 5
    }

    /// The most space that new records of this size take: a page is at least about half full.
    pub fn taken_by(bytes: u64) -> u64 {
        bytes.saturating_mul(2)
    }

    pub fn has_room_for(self, bytes: u64) -> bool {
        Self::taken_by(bytes) <= self.free()
    }

    /// The space of the current member of `cluster`, which has sent `status`. `None` if its quota
    /// is disabled or cannot be read.
    pub async fn of(cluster: &Cluster, status: &MemberStatus) -> Option<Self> {
        let quota = match status.quota_bytes {
            Some(quota) => quota.try_into().ok()?,
            None => member_metric(cluster, QUOTA_METRIC).await?,
        };
        Some(Self { used: status.used_bytes, quota })
    }
}
