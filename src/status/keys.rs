//! Counts the keys in scope on both sides, as a scope that matches none is in sync, too. IO.
//!
//! A cluster counts them itself, and walks over each for that: so it is asked no more often than
//! Kubernetes' API servers ask, but for a count that is zero and costs nothing.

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
    /// None where --primary-endpoints is missing, or no member answers there.
    pub primary: Option<u64>,
    pub standby: Option<u64>,
}

const COUNT_EVERY: Duration = Duration::from_secs(60);
/// The same while there is none, or no answer.
const LOOK_EVERY: Duration = Duration::from_secs(3);

impl KeysPage {
    /// Without a count of zero that was made before the first key in scope came.
    #[must_use]
    pub(super) fn after(self, has_keys: bool) -> Self {
        let known = |count: Option<u64>| count.filter(|keys| *keys > 0 || !has_keys);
        Self {
            primary: known(self.primary),
            standby: known(self.standby),
        }
    }

    /// True if nothing is replicated, as far as can be told.
    #[must_use]
    pub fn is_of_nothing(self) -> bool {
        self.standby == Some(0) && self.primary.unwrap_or_default() == 0
    }
}

impl Page {
    /// Whether the standby follows the primary, and whether that means anything.
    #[must_use]
    pub fn sync_of_keys(&self) -> String {
        let said = self.sync();
        match self.of_nothing() {
            Some(remark) => format!("{said}. But {remark}"),
            None => said,
        }
    }

    /// The note shown beside "in sync" if the scope matches no key.
    pub(super) fn of_nothing(&self) -> Option<String> {
        let is_said = self.not_in_sync.is_none() && self.scope_keys.is_of_nothing();
        is_said.then(|| {
            format!(
                "no key is in scope ({}), so nothing is replicated: see how the primary's keys begin",
                self.scope
            )
        })
    }
}

/// Counts until the process ends. `primary` is none if its client URLs are not known.
pub async fn count_keys(
    board: Arc<Board>,
    scope: Arc<Scope>,
    (standby, primary): (Cluster, Option<Cluster>),
) {
    for doubt in scope.prefixes().doubts() {
        tracing::warn!("{doubt}");
    }
    let theirs: Vec<KeyRange> = scope.parts().map(|(primary, _)| primary.clone()).collect();
    let ours = scope.standby_ranges();
    loop {
        let asked = tokio::join!(keys(Some(&standby), ours), keys(primary.as_ref(), &theirs));
        let (standby, primary) = asked;
        board.scope_keys.send_replace(KeysPage { primary, standby });
        let is_settled = standby.is_some_and(|keys| keys > 0);
        sleep(if is_settled { COUNT_EVERY } else { LOOK_EVERY }).await;
    }
}

/// The keys of a cluster in these ranges, if it says.
async fn keys(cluster: Option<&Cluster>, ranges: &[KeyRange]) -> Option<u64> {
    let cluster = cluster?;
    let counted = cluster.count(ranges).await;
    let counted = counted.inspect_err(|failure| {
        tracing::debug!(%failure, "cannot count the keys in scope");
        cluster.leave_endpoint();
    });
    counted.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_from_before_the_first_key_is_none() {
        let none = KeysPage {
            primary: None,
            standby: Some(0),
        };
        assert_eq!(none.after(false), none);
        assert_eq!(none.after(true), KeysPage::default());
        let some = KeysPage {
            primary: Some(2),
            standby: Some(1),
        };
        assert_eq!(some.after(true), some);
    }

    #[test]
    fn a_scope_is_of_nothing_if_no_side_has_a_key() {
        for (primary, standby, expected) in [
            (Some(0), Some(0), true),
            (None, Some(0), true),
            (Some(3), Some(0), false),
            (Some(0), Some(3), false),
            (None, None, false),
            (Some(0), None, false),
        ] {
            let keys = KeysPage { primary, standby };
            assert_eq!(keys.is_of_nothing(), expected, "{keys:?}");
        }
    }
}
