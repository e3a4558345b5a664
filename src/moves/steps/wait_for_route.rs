//! After the opening, runs the hook, and waits until `--application-endpoint` leads to the new
//! primary.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_command::probes::application_endpoint::RouteProbe;
use etcd_syncer_config::ApplicationEndpoint;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_net::client::log_if_slow;
use tokio::time::{Instant, sleep};

use super::hook::run_on_open;
use crate::context::clusters::Clusters;
use crate::report::promotion::{HookReport, RouteReport};

const POLL_EVERY: Duration = Duration::from_millis(100);
/// A name or a Service that is being changed can lead to both clusters for a while.
const CONNECTIONS_IN_A_ROW: usize = 5;

pub(crate) struct MovedClients {
    pub(crate) on_open: Option<HookReport>,
    pub(crate) route: Option<RouteReport>,
}

pub(crate) async fn move_clients(
    clusters: &Clusters,
    opened: ClusterId,
    last: &Checkpoint,
) -> MovedClients {
    let opened_at = Instant::now();
    let on_open = run_on_open(clusters, opened, last).await;
    let has_hook_failed = on_open.iter().any(|hook| hook.error.is_some());
    let mut route = None;
    if let Some(endpoint) = &clusters.handover.application_endpoint
        && clusters.group.is_first(&clusters.stream)
        && !has_hook_failed
    {
        let doing = format!("waiting for {} to lead to the new primary", endpoint.url);
        let waiting = wait(clusters, endpoint, opened, last.primary);
        route = Some(RouteReport {
            url: endpoint.url.clone(),
            error: log_if_slow(&doing, waiting).await.err(),
            seconds: opened_at.elapsed().as_secs_f64(),
        });
    }
    MovedClients { on_open, route }
}

/// The error says where the endpoint has led last.
async fn wait(
    clusters: &Clusters,
    endpoint: &ApplicationEndpoint,
    new: ClusterId,
    old: ClusterId,
) -> Result<(), String> {
    let deadline = Instant::now() + endpoint.timeout;
    let both = std::iter::once(&clusters.standby).chain(&clusters.primary);
    let mut probe = RouteProbe::new(&endpoint.url, both);
    let mut successes = 0;
    while successes < CONNECTIONS_IN_A_ROW {
        let error = match probe.reached().await {
            Ok(reached) if reached == new => {
                successes += 1;
                continue;
            }
            Ok(reached) if reached == old => "still leads to the old primary".to_owned(),
            Ok(reached) => format!("leads to another cluster, {reached}"),
            Err(why) => format!("leads to no cluster: {}", why.cause()),
        };
        if Instant::now() >= deadline {
            return Err(error);
        }
        successes = 0;
        sleep(POLL_EVERY).await;
    }
    Ok(())
}
