//! Checks continuously whether the primary has v2 keys. The status shows the result, and a signal
//! in the standby keeps it for a failover, which cannot query the primary. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_command::probes::v2_keys;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::peer::v2_listing::V2Listing;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_status::{InstanceFacts, Risk};

use super::check_clusters::pause;

const LIST_EVERY: Duration = Duration::from_secs(10);
/// Well within the signal's TTL.
const SIGNAL_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn check(config: &Config, facts: &InstanceFacts) -> Infallible {
    // The last listing stays valid while the primary is down.
    let mut listing: Option<V2Listing> = None;
    loop {
        if let Some(primary) = &config.primary {
            let current = v2_keys::list(&primary.session, &primary.endpoints).await;
            listing = current.or(listing);
        }
        let were_written = facts.replica.follow.borrow().has_v2_writes;
        let warning = v2_keys::warning(listing.as_ref(), were_written);
        // The signal precedes the status, so a failover warns of all that the status has shown.
        if let Some(standby) = config.standby.as_ref().filter(|_| warning.is_some())
            && !has_risk(facts)
        {
            keep_signal(&mut standby.open_without_retries(), config).await;
        }
        facts.checks.send_modify(|checks| checks.set(Risk::V2Keys, warning));
        pause(facts, LIST_EVERY).await;
    }
}

pub(crate) async fn signal(
    standby: &ClusterConfig,
    config: &Config,
    facts: &InstanceFacts,
) -> Infallible {
    let mut standby = standby.open_without_retries();
    loop {
        pause(facts, SIGNAL_EVERY).await;
        if has_risk(facts) && !keep_signal(&mut standby, config).await {
            standby.cluster().switch_endpoint();
            pause(facts, LIST_EVERY).await;
        }
    }
}

fn has_risk(facts: &InstanceFacts) -> bool {
    facts.checks.borrow().risks.contains_key(&Risk::V2Keys)
}

/// False if the standby does not respond, which other checks report.
async fn keep_signal(standby: &mut EtcdStandby, config: &Config) -> bool {
    let kept = LeaseSignal::V2Keys.keep(standby, &config.replica.stream).await;
    kept.inspect_err(|failure| tracing::debug!(%failure, "cannot signal the v2 keys, retrying"))
        .is_ok()
}
