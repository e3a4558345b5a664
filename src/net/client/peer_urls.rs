//! The peer URLs of a cluster's voters: configured, or discovered in its member list.

use std::sync::Arc;

use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::text::{Message, Side, message};
use futures_util::future::{BoxFuture, select_ok};
use parking_lot::Mutex;

use super::Cluster;

/// Clones share what was discovered.
#[derive(Clone, Debug)]
pub struct PeerUrls {
    known: Arc<Mutex<Vec<String>>>,
    /// The client for discovery, and whether the peer connections use TLS.
    discovery: Option<(Arc<Cluster>, bool)>,
}

impl PeerUrls {
    pub fn configured(urls: Vec<String>) -> Self {
        Self { known: Arc::new(Mutex::new(urls)), discovery: None }
    }

    /// With `is_tls`, a URL without TLS is never used.
    pub fn discovered(cluster: Cluster, is_tls: bool) -> Self {
        Self { known: Arc::default(), discovery: Some((Arc::new(cluster), is_tls)) }
    }

    /// Empty before the first discovery.
    pub fn known(&self) -> Vec<String> {
        self.known.lock().clone()
    }

    /// The known URLs. If there are none, discovers them with `client`, or else with the configured
    /// login.
    pub async fn get(&self, client: Option<&Cluster>) -> Result<Vec<String>, Message> {
        if self.known().is_empty() {
            self.discover(client).await?;
        }
        Ok(self.known())
    }

    /// Reads the member list again, unless the URLs are configured. Call it when they have failed.
    pub fn refresh(&self) -> BoxFuture<'_, Result<(), Message>> {
        self.discover(None)
    }

    fn discover<'a>(&'a self, client: Option<&'a Cluster>) -> BoxFuture<'a, Result<(), Message>> {
        Box::pin(async move {
            let Some((configured, is_tls)) = &self.discovery else {
                return Ok(());
            };
            let cluster = client.unwrap_or(configured);
            let lists = cluster.endpoints().iter().map(|endpoint| {
                Box::pin(async move { cluster.member(endpoint).member_list().await })
            });
            let (members, _) = select_ok(lists).await.map_err(|fatal| fatal.message)?;
            let voters = members.iter().filter(|member| !member.is_learner);
            let urls = voters.flat_map(|member| &member.peer_urls);
            let urls = urls.filter(|url| url.starts_with("https://") == *is_tls);
            let urls: Vec<String> = urls.map(|url| canonical(url)).collect();
            if urls.is_empty() {
                let name = cluster.role().name;
                let scheme = if *is_tls { "https" } else { "http" };
                let remedy = match cluster.role().side {
                    Side::Primary => "use the members' scheme in --advertise-peer-url",
                    Side::Standby => "list the URLs in --standby-peer-urls",
                };
                return Err(message![
                    "no member of the {name} has an {scheme}:// peer URL",
                    hint = remedy
                ]);
            }
            *self.known.lock() = urls;
            Ok(())
        })
    }
}
