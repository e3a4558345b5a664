//! Connects to the cluster that the archiver watches. IO.

use std::sync::Arc;
use std::time::Duration;

use super::WatchedPrimary;
use crate::archive::write::choose_member;
use crate::client::{Cluster, Role};
use crate::config::ClusterConfig;
use crate::exit::Fatal;
use crate::pipeline::scope::Scope;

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
