//! Connects to the cluster that the archiver watches. IO.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_archive::write::choose_member;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Role};

use super::WatchedPrimary;
use crate::trusted_endpoints::without_members;

/// Returns the client settings with the cluster's current endpoints.
pub(super) type CurrentConfig = Arc<dyn Fn() -> ClusterConfig + Send + Sync>;

pub(super) fn connect(config: &CurrentConfig) -> Cluster {
    config().cluster(Role::PRIMARY, Duration::ZERO)
}

/// Connects to a follower if there is one, and avoids the `distrusted` members. `attempt` counts
/// the consecutive failures.
pub(super) async fn discover(
    config: &CurrentConfig,
    distrusted: &BTreeSet<MemberId>,
    attempt: usize,
) -> Result<WatchedPrimary, Fatal> {
    let config = without_members(config(), distrusted).await;
    let member = choose_member(&config.cluster(Role::PRIMARY, Duration::ZERO), attempt).await?;
    let config = config.starting_at(member.endpoint());
    Ok(WatchedPrimary::discover(&config, &Scope::all()).await?)
}
