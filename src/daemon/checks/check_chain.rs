//! Checks whether the primary is itself a standby, and whether that first hop replicates. IO.

use std::time::Duration;

use etcd_syncer_config::Config;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_status::{InstanceFacts, Upstream};
use tokio::time::Instant;

/// The interval while the primary is no standby.
const SEARCH_EVERY: Duration = Duration::from_secs(15);
/// The user of a watch may have permissions for a prefix only, and each denial is logged there.
const AFTER_REFUSAL: Duration = Duration::from_secs(3600);

pub(crate) struct ChainCheck {
    due: Instant,
    was_connected: bool,
}

impl ChainCheck {
    pub(crate) fn new() -> Self {
        Self { due: Instant::now(), was_connected: true }
    }

    /// Publishes a lost contact only if the previous check has seen that too, which an election
    /// does not cause.
    pub(crate) async fn run_if_due(
        &mut self,
        primary: &Cluster,
        config: &Config,
        facts: &InstanceFacts,
    ) {
        if Instant::now() < self.due || config.standby.is_none() {
            return;
        }
        let options = &config.replica;
        let own_stream = config.standby_site().map(|_| options.stream.as_str());
        let finding = async {
            primary.find_reachable_endpoint().await?;
            Upstream::find(primary, &options.scope, own_stream).await
        };
        let mut found = match finding.await {
            Ok(found) => found,
            Err(failure) => {
                tracing::debug!(%failure, "cannot read the primary's streams, retrying");
                if matches!(failure, Failure::Refused(_)) {
                    self.due = Instant::now() + AFTER_REFUSAL;
                }
                return;
            }
        };
        match &mut found {
            Some(upstream) => {
                let is_connected = upstream.is_connected;
                upstream.is_connected |= std::mem::replace(&mut self.was_connected, is_connected);
            }
            None => self.due = Instant::now() + SEARCH_EVERY,
        }
        facts.checks.send_modify(|checks| checks.upstream = found);
    }
}
