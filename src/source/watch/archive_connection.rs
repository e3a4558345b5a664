//! Connects to the cluster that the archiver watches. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_archive::write::choose_member;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Role};

use super::WatchedPrimary;

/// Returns the client settings with the cluster's current endpoints.
pub(super) type CurrentConfig = Arc<dyn Fn() -> ClusterConfig + Send + Sync>;

pub(super) fn connect(config: &CurrentConfig) -> Cluster {
    config().cluster(Role::PRIMARY, Duration::ZERO)
}

/// Connects to a follower if there is one. `attempt` counts the consecutive failures.
pub(super) async fn discover(
    config: &CurrentConfig,
    attempt: usize,
) -> Result<WatchedPrimary, Fatal> {
    let member = choose_member(&connect(config), attempt).await?;
    let config = config().starting_at(member.endpoint());
    Ok(WatchedPrimary::discover(&config, &Scope::all()).await?)
}
