//! Counts the keys in scope in both clusters, to warn about a scope that matches no key and would
//! still be reported as in sync. IO.
//!
//! etcd visits every key to count it. Counts are therefore requested no more often than Kubernetes
//! API servers request them, unless the count is zero and costs nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::board::Board;
use super::json_schema::Page;
use super::scope_keys::KeysPage;
use crate::client::Cluster;
use crate::etcd::range::KeyRange;
use crate::pipeline::scope::{Prefixes, Scope};
use crate::text::with_detail;

const COUNT_EVERY: Duration = Duration::from_secs(60);
/// The interval while the standby has no keys in scope, or does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

impl Page {
    /// [`Self::sync_summary`], with a warning if the scope matches no key.
    #[must_use]
    pub fn sync_summary_with_warning(&self) -> String {
        let summary = self.sync_summary();
        match self.empty_scope_warning() {
            Some(warning) => with_detail(&summary, &format!(", but {warning}")),
            None => summary,
        }
    }

    /// The note shown beside "in sync" if the scope matches no key.
    pub(super) fn empty_scope_warning(&self) -> Option<String> {
        let is_empty = self.not_in_sync.is_none() && self.scope_keys.is_empty_scope();
        // Without prefixes, the primary is simply empty.
        (is_empty && self.scope != Prefixes::default().to_string()).then(|| {
            format!(
                "no key is in scope ({}), so nothing is replicated; hint: compare the prefixes \
                 with the primary's keys",
                self.scope
            )
        })
    }
}

/// Counts periodically until the process exits. `primary` is `None` if its client URLs are unknown.
pub async fn count_keys(
    board: Arc<Board>,
    scope: Arc<Scope>,
    (standby, primary): (Cluster, Option<Cluster>),
) {
    for warning in scope.prefixes().warnings() {
        tracing::warn!("{warning}");
    }
    let theirs: Vec<KeyRange> = scope.parts().map(|(primary, _)| primary.clone()).collect();
    let ours = scope.standby_ranges();
    loop {
        let counts = tokio::join!(keys(Some(&standby), ours), keys(primary.as_ref(), &theirs));
        let (standby, primary) = counts;
        board.scope_keys.send_replace(KeysPage { primary, standby });
        let is_settled = standby.is_some_and(|keys| keys > 0);
        sleep(if is_settled {
            COUNT_EVERY
        } else {
            RETRY_INTERVAL
        })
        .await;
    }
}

/// Counts a cluster's keys in these ranges. Returns `None` on an error.
async fn keys(cluster: Option<&Cluster>, ranges: &[KeyRange]) -> Option<u64> {
    let cluster = cluster?;
    let counted = cluster.count(ranges).await;
    let counted = counted.inspect_err(|failure| {
        tracing::debug!(%failure, "cannot count the keys in scope");
        cluster.switch_endpoint();
    });
    counted.ok()
}
