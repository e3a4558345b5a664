//! Finds the cluster to which a new connection to `--application-endpoint` leads.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, join_failures};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Cluster, Role};
use futures_util::future::BoxFuture;
use itertools::Itertools as _;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// One client for each cluster's TLS settings, because the clusters may have different CAs. The
/// client that has succeeded last comes first.
pub struct RouteProbe(Vec<Cluster>);

impl RouteProbe {
    pub fn new<'a>(url: &str, clusters: impl IntoIterator<Item = &'a ClusterConfig>) -> Self {
        let clients = clusters.into_iter().map(|cluster| {
            let scheme = match cluster.session.tls() {
                _ if url.contains("://") => "",
                Some(_) => "https://",
                None => "http://",
            };
            let config = ClusterConfig {
                endpoints: vec![format!("{scheme}{url}")],
                timeout: RESPONSE_TIMEOUT,
                ..cluster.clone()
            };
            config.cluster(Role::PRIMARY, Duration::ZERO)
        });
        Self(clients.collect())
    }

    /// Resolves the name and connects again, as a starting application would.
    pub fn reached(&mut self) -> BoxFuture<'_, Result<ClusterId, Message>> {
        Box::pin(async move {
            let mut failures = Vec::new();
            for index in 0..self.0.len() {
                match self.0[index].another_connection().identify().await {
                    Ok(responder) => {
                        self.0.rotate_left(index);
                        return Ok(responder.cluster);
                    }
                    Err(failure) => failures.push(failure.detail()),
                }
            }
            Err(join_failures(failures.into_iter().dedup()))
        })
    }
}
