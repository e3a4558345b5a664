//! Checks continuously which cluster `--application-endpoint` leads to. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::Side;
use etcd_syncer_command::probes::application_endpoint::RouteProbe;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_status::{Destination, InstanceFacts, Route};
use tokio::time::sleep;

const CHECK_EVERY: Duration = Duration::from_secs(3);

struct KnownCluster<'a> {
    side: Side,
    config: Option<&'a ClusterConfig>,
    /// From the cluster's last response.
    id: Option<ClusterId>,
}

pub(crate) async fn run(config: &Config, facts: &InstanceFacts) -> Infallible {
    let Some(endpoint) = &config.application_endpoint else {
        return std::future::pending().await;
    };
    let mut probe = RouteProbe::new(&endpoint.url, config.primary.iter().chain(&config.standby));
    // The standby comes first, because a name of the old primary may have been pointed at it.
    let mut clusters = [
        KnownCluster::new(Side::Standby, config.standby.as_ref()),
        KnownCluster::new(Side::Primary, config.primary.as_ref()),
    ];
    loop {
        let destination = match probe.reached().await {
            Ok(reached) => identify(reached, &mut clusters).await,
            Err(why) => Destination::Unreachable(why),
        };
        let url = endpoint.url.clone();
        let route = Some(Route { url, destination });
        let checks = &facts.checks;
        checks.send_modify(|checks| checks.application_route = route);
        sleep(CHECK_EVERY).await;
    }
}

/// Queries the clusters only for an ID that is new, as at the start or after a restore.
async fn identify(reached: ClusterId, clusters: &mut [KnownCluster<'_>]) -> Destination {
    let mut have_all_responded = true;
    if !clusters.iter().any(|cluster| cluster.id == Some(reached)) {
        for cluster in &mut *clusters {
            have_all_responded &= cluster.refresh().await;
        }
    }
    match clusters.iter().find(|cluster| cluster.id == Some(reached)) {
        Some(KnownCluster { side, config, .. }) => {
            let name = config.and_then(|config| config.connection_flags.host());
            Destination::Configured {
                side: *side,
                name: name.unwrap_or_else(|| reached.to_string()),
            }
        }
        None if have_all_responded => Destination::Foreign(reached),
        None => Destination::Unidentified(reached),
    }
}

impl<'a> KnownCluster<'a> {
    fn new(side: Side, config: Option<&'a ClusterConfig>) -> Self {
        Self { side, config, id: None }
    }

    /// Returns false if the cluster's current ID remains unknown.
    async fn refresh(&mut self) -> bool {
        let Some(config) = self.config else {
            // A stream may have no standby, but it always has a primary.
            return self.side == Side::Standby;
        };
        let response = config.members().first_response(Cluster::identify).await;
        let id = response.ok().map(|responder| responder.cluster);
        self.id = id.or(self.id);
        id.is_some()
    }
}
