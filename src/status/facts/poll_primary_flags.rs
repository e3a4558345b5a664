//! Polls how many raft entries the primary's members retain when they compact their logs. The
//! status page computes the headroom from that. IO.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::peer::member_flags::Flags;

use super::board::Board;

/// The flag can change when a member is restarted.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Records the lowest value, as any member may become the leader. Runs until the process exits.
pub async fn poll_log_retention(board: Arc<Board>, primary: Cluster) {
    // A member that is down keeps its last reported value.
    let mut retained = BTreeMap::new();
    loop {
        for endpoint in primary.endpoints() {
            match Flags::fetch(primary.session().tls(), endpoint, TIMEOUT).await {
                Ok(flags) => drop(retained.insert(endpoint, flags.catch_up_entries())),
                Err(error) => tracing::debug!(endpoint, %error, "cannot read the member's flags"),
            }
        }
        board.write_rate.lock().retained_entries = retained.values().min().copied();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
