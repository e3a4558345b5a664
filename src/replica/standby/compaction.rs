//! Keeps a compaction from filling a standby that has large values.
//!
//! etcd compacts 1,000 records per commit, and bbolt copies each page that loses a record. In a
//! standby, nearly every value shares its page with an old checkpoint. One commit can therefore
//! copy most of a database with few keys, whereas smaller commits reuse each other's pages.
//!
//! # Source
//! etcd `server/storage/mvcc/kvstore_compaction.go`.

use etcd_syncer_net::client::Cluster;

use super::member_metric::member_metric;
use super::{Failure, Space, Standby};

const STEPS: i64 = 16;
/// With more keys, one commit covers a small part of them, and each step would scan them all.
const KEYS_MAX: u64 = 10_000;
const KEYS_METRIC: &str = "etcd_debugging_mvcc_keys_total";
const COMPACTED_METRIC: &str = "etcd_debugging_mvcc_compact_revision";

/// Compacts the history before `revision`, in steps if space is short. Only padding follows
/// `last_write`. etcd runs the steps in order, in the background.
pub async fn compact_within_quota(
    standby: &mut impl Standby,
    revision: i64,
    last_write: i64,
) -> Result<(), Failure> {
    if let Some(cluster) = standby.client()
        && needs_steps(cluster).await?
    {
        let compacted = member_metric(cluster, COMPACTED_METRIC).await;
        for step in steps(compacted.map_or(0, u64::cast_signed), last_write.min(revision)) {
            standby.compact(step).await?;
        }
    }
    standby.compact(revision).await
}

async fn needs_steps(cluster: &Cluster) -> Result<bool, Failure> {
    let status = match cluster.try_status().await {
        // etcd 3.6.0 to 3.6.11 report the status only to role root, but let any user compact.
        Err(failure) if failure.is_permission_denied() => return Ok(false),
        status => status?,
    };
    let space = Space::of(cluster, &status).await;
    if space.is_none_or(|space| space.has_room_for(space.used)) {
        return Ok(false);
    }
    let keys = member_metric(cluster, KEYS_METRIC).await;
    Ok(keys.is_some_and(|keys| keys <= KEYS_MAX))
}

/// Evenly spaced revisions between the two, which are excluded.
fn steps(compacted: i64, last: i64) -> Vec<i64> {
    let stride = (last - compacted).max(0) / STEPS + 1;
    (1..STEPS).map(|step| compacted + step * stride).filter(|revision| *revision < last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_stay_between_the_revisions() {
        assert_eq!(steps(5, 9), [6, 7, 8]);
        assert_eq!(steps(0, 1_599).last(), Some(&1_500));
        assert!(steps(9, 9).is_empty() && steps(99, 9).is_empty());
    }
}
