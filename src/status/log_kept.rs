//! Asks the primary's members how many entries they keep when they cut their logs. IO.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::board::Board;
use crate::client::Cluster;
use crate::peer::flags::Flags;

/// The flag changes when a member is restarted.
const ASK_EVERY: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Notes the lowest figure, as any member may become the leader, until the process ends.
pub async fn watch_log_kept(board: Arc<Board>, primary: Cluster) {
    // A member that is down counts with its last answer.
    let mut kept = BTreeMap::new();
    loop {
        for endpoint in primary.endpoints() {
            match Flags::fetch(primary.session().tls(), endpoint, TIMEOUT).await {
                Ok(flags) => drop(kept.insert(endpoint, flags.log_kept())),
                Err(error) => tracing::debug!(endpoint, %error, "cannot read the member's flags"),
            }
        }
        board.pace().log_kept = kept.values().min().copied();
        tokio::time::sleep(ASK_EVERY).await;
    }
}
