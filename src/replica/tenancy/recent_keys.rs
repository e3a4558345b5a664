//! Finds a key of another client in the standby's latest revisions. Asking etcd for the first key
//! of a range makes it walk the whole range, which blocks the writes of a large cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_net::client::{Cluster, Failure, WatchMessage};
use tokio::time::{sleep, timeout};

const REVISIONS: i64 = 200;
/// etcd walks the keys of a smaller database in less time than it takes to start a watch.
const LARGE_BYTES: u64 = 2 << 20;
/// A compaction of the latest revision may have removed its events, so the watch may stay silent.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Without such a compaction the events will arrive. The timeout is long, because a slow cluster
/// would suffer the most from the walk.
const EVENTS_WITHIN: Duration = Duration::from_secs(15);

/// True if the latest revisions of a large database have left a key in `ranges`.
pub(super) async fn has_recent_key(cluster: &Cluster, ranges: &RangeSet) -> Result<bool, Failure> {
    let status = cluster.try_status().await?;
    if status.database_bytes < LARGE_BYTES {
        return Ok(false);
    }
    let last = status.revision.0;
    let keys = match timeout(EVENTS_WITHIN, keys_left(cluster, last)).await {
        Ok(Ok(keys)) => keys,
        Ok(Err(failure)) if !failure.is_permission_denied() => return Err(failure),
        // The caller reads the keys instead.
        Ok(Err(_)) | Err(_) => {
            tracing::debug!("a watch does not show the standby's latest revisions");
            return Ok(false);
        }
    };
    let is_within = |key: &Bytes| ranges.iter().any(|range| range.contains(key));
    Ok(keys.iter().any(is_within))
}

/// The keys that the revisions up to `last` have written and not deleted again.
async fn keys_left(cluster: &Cluster, last: i64) -> Result<BTreeSet<Bytes>, Failure> {
    let all = KeyRange::from(Bytes::from_static(b"\0"));
    let first = Revision((last - REVISIONS).max(1));
    let (mut watch, _) = cluster.watch(&all, Some(first)).await?;
    let mut keys = BTreeSet::new();
    let mut seen = 0;
    let mut may_stay_silent = last <= 1;
    while seen < last {
        let message = tokio::select! {
            message = watch.receive() => message,
            () = sleep(SILENCE_MAX), if may_stay_silent => break,
        };
        match message? {
            WatchMessage::Compacted(oldest) => {
                may_stay_silent |= oldest.0 >= last;
                (watch, _) = cluster.watch(&all, Some(oldest)).await?
            }
            WatchMessage::Progress(_) => {}
            WatchMessage::Events(events) => {
                for event in events {
                    seen = event.mod_revision;
                    match event.version {
                        0 => keys.remove(&event.key),
                        _ => keys.insert(event.key),
                    };
                }
            }
        }
    }
    Ok(keys)
}
