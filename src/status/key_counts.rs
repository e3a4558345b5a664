//! Counts the keys in scope in both clusters, to warn about a scope that matches no key and would
//! still be reported as in sync. IO.
//!
//! etcd visits every key to count it. Counts are therefore requested no more often than Kubernetes
//! API servers request them, unless the count is zero and costs nothing.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::board::Board;
use super::page::Page;
use crate::client::Cluster;
use crate::etcd::range::KeyRange;
use crate::pipeline::scope::Scope;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysPage {
    /// `None` if `--primary-endpoints` is not set, or no member responds there.
    pub primary: Option<u64>,
    pub standby: Option<u64>,
}

const COUNT_EVERY: Duration = Duration::from_secs(60);
/// The interval while the standby has no keys in scope, or does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

impl KeysPage {
    /// Drops a stale count of zero, taken before the first key in scope was replicated.
    #[must_use]
    pub(super) fn without_stale_zero(self, has_keys: bool) -> Self {
        let known = |count: Option<u64>| count.filter(|keys| *keys > 0 || !has_keys);
        Self {
            primary: known(self.primary),
            standby: known(self.standby),
        }
    }

    /// True if the scope matches no key, as far as is known.
    #[must_use]
    pub fn is_empty_scope(self) -> bool {
        self.standby == Some(0) && self.primary.unwrap_or_default() == 0
    }
}

impl Page {
    /// The sentence of `sync`, with a warning if the scope matches no key.
    #[must_use]
    pub fn sync_summary_with_warning(&self) -> String {
        let said = self.sync_summary();
        match self.empty_scope_warning() {
            Some(remark) => format!("{said}. But {remark}"),
            None => said,
        }
    }

    /// The note shown beside "in sync" if the scope matches no key.
    pub(super) fn empty_scope_warning(&self) -> Option<String> {
        let is_said = self.not_in_sync.is_none() && self.scope_keys.is_empty_scope();
        is_said.then(|| {
            format!(
                "no key is in scope ({}), so nothing is replicated: see how the primary's keys begin",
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
    for doubt in scope.prefixes().warnings() {
        tracing::warn!("{doubt}");
    }
    let theirs: Vec<KeyRange> = scope.parts().map(|(primary, _)| primary.clone()).collect();
    let ours = scope.standby_ranges();
    loop {
        let asked = tokio::join!(keys(Some(&standby), ours), keys(primary.as_ref(), &theirs));
        let (standby, primary) = asked;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_count_of_zero_is_dropped() {
        let none = KeysPage {
            primary: None,
            standby: Some(0),
        };
        assert_eq!(none.without_stale_zero(false), none);
        assert_eq!(none.without_stale_zero(true), KeysPage::default());
        let some = KeysPage {
            primary: Some(2),
            standby: Some(1),
        };
        assert_eq!(some.without_stale_zero(true), some);
    }

    #[test]
    fn a_scope_is_empty_if_neither_cluster_has_a_key() {
        for (primary, standby, expected) in [
            (Some(0), Some(0), true),
            (None, Some(0), true),
            (Some(3), Some(0), false),
            (Some(0), Some(3), false),
            (None, None, false),
            (Some(0), None, false),
        ] {
            let keys = KeysPage { primary, standby };
            assert_eq!(keys.is_empty_scope(), expected, "{keys:?}");
        }
    }
}
