//! Finds the clients that still try to write to a frozen old primary. Once that cluster is a
//! standby, it would accept their writes and locks, and replication would revert them.

use std::time::Duration;

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::client_activity::{ClientActivity, UnreadMetrics};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::MemberClients;
use tokio::time::{Instant, sleep};

use crate::context::revision_margins::test_margin;

/// Longer than the 10 s after which Patroni and the kubelet write again.
const QUIET_FOR: Duration = Duration::from_secs(12);
const QUIET_IN_TESTS: Duration = Duration::from_secs(1);
const READ_EVERY: Duration = Duration::from_secs(1);

/// An observation of a frozen cluster, from a first reading on.
pub(crate) struct RemainingWriters {
    members: MemberClients,
    first: ClientActivity,
    began: Instant,
}

impl RemainingWriters {
    pub(crate) async fn begin(old: &ClusterConfig) -> Self {
        let members = old.members();
        Self {
            first: ClientActivity::read(&members).await,
            members,
            began: Instant::now(),
        }
    }

    /// The open watches, and the members that cannot be observed.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let unread = self.first.errors.iter().map(|unread| {
            let UnreadMetrics { endpoint, why } = unread;
            format!(
                "cannot tell whether clients still write to {endpoint}, because its /metrics \
                 cannot be read: {}",
                why.cause()
            )
        });
        let watches = self.first.open_watches().filter(|count| *count > 0);
        let watches = watches.map(|count| {
            format!(
                "open watches on the old primary: {count}. Their clients have not moved, and must \
                 not write there after the rejoin"
            )
        });
        unread.chain(watches).collect()
    }

    /// Returns the sentence that reports the writes since the first reading. If there are none,
    /// first waits until the observation is long enough.
    pub(crate) async fn find(&self) -> Option<String> {
        let quiet_for = test_margin().map_or(QUIET_FOR, |_| QUIET_IN_TESTS);
        loop {
            let is_last = self.began.elapsed() >= quiet_for;
            let now = ClientActivity::read(&self.members).await;
            match now.rejected_since(&self.first) {
                Some(count @ 1..) => {
                    return Some(format!(
                        "clients still try to write to the old primary, which has rejected {} \
                         within {} s",
                        pluralize(count, "write"),
                        self.began.elapsed().as_secs().max(1)
                    ));
                }
                // The warnings name the members that could not be read.
                _ if is_last || self.first.open_watches().is_none() => return None,
                Some(0) | None => sleep(READ_EVERY).await,
            }
        }
    }
}
