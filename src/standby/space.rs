//! Reads the size of a member's database and its quota.
//!
//! # Source
//! etcd `server/storage/quota.go`. The status has the quota since 3.6, and all versions export it
//! as a metric. Unlike the member's flags, both include its environment and configuration file.

use std::time::Duration;

use etcd_client::StatusResponse;

use crate::client::Cluster;
use crate::tls::http_client::HttpCall;

const QUOTA_METRIC: &str = "etcd_server_quota_backend_bytes ";
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
const METRICS_BYTES_MAX: usize = 16 << 20;

/// In bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Without the free pages, which etcd uses again before the file grows.
    pub used: u64,
    pub quota: u64,
}

impl Space {
    #[must_use]
    pub fn free(self) -> u64 {
        self.quota.saturating_sub(self.used)
    }

    /// True beyond four fifths of the quota.
    #[must_use]
    pub fn is_nearly_full(self) -> bool {
        self.free() < self.quota / 5
    }

    /// The most space that new records of this size take: a page is at least about half full.
    #[must_use]
    pub fn taken_by(bytes: u64) -> u64 {
        bytes.saturating_mul(2)
    }

    #[must_use]
    pub fn has_room_for(self, bytes: u64) -> bool {
        Self::taken_by(bytes) <= self.free()
    }

    /// The space of the current member of `cluster`, which has sent `status`. `None` if its quota
    /// is disabled or cannot be read.
    pub async fn of(cluster: &Cluster, status: &StatusResponse) -> Option<Self> {
        let quota = match status.db_size_quota() {
            0 => Box::pin(exported_quota(cluster)).await?,
            quota => quota.try_into().ok()?,
        };
        let used = status.raft_used_db_size().try_into().ok()?;
        Some(Self { used, quota })
    }
}

async fn exported_quota(cluster: &Cluster) -> Option<u64> {
    let (call, tls) = (HttpCall::get("/metrics"), cluster.session().tls());
    let sending = call.send(tls, cluster.endpoint(), METRICS_TIMEOUT, METRICS_BYTES_MAX);
    let log = |error: &_| tracing::debug!(%error, "cannot read the member's metrics");
    let reply = sending.await.inspect_err(log).ok()?;
    parse_quota(&String::from_utf8_lossy(&reply.body))
}

fn parse_quota(metrics: &str) -> Option<u64> {
    let value = metrics.lines().find_map(|it| it.strip_prefix(QUOTA_METRIC));
    let quota = format!("{:.0}", value?.parse::<f64>().ok()?);
    quota.parse().ok().filter(|quota| *quota > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quota_is_parsed_from_the_metrics() {
        for (value, quota) in [
            ("2.147483648e+09", Some(2 << 30)),
            ("6.6e+07", Some(66_000_000)),
            ("-1", None),
            ("0", None),
            ("NaN", None),
        ] {
            let metrics = format!("# TYPE {QUOTA_METRIC}gauge\n{QUOTA_METRIC}{value}\nother 1\n");
            assert_eq!(parse_quota(&metrics), quota, "{value}");
        }
        assert_eq!(parse_quota("404 page not found"), None);
    }
}
