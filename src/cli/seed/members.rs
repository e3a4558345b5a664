//! Finds the names and the peer URLs of the standby's members, for the commands that `seed` prints.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::url::with_port_offset;
use etcd_syncer_command::arguments::initial_cluster::{InitialMember, member};
use etcd_syncer_config::{AUTO, CLIENT_URLS, ClusterConfig, PEER_URLS, Urls};
use etcd_syncer_net::client::Role;

/// A new site usually does not run yet, and its hosts may drop the connection silently.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(super) struct MemberArgs {
    /// Members of the standby in etcd's format, for the printed commands. [default: one member for
    /// each of --standby-peer-urls or --standby-endpoints]
    #[arg(long, value_name = "NAME=URL,..", value_delimiter = ',', value_parser = member)]
    pub(super) initial_cluster: Vec<InitialMember>,
    /// Future client URLs of the standby, for the printed commands.
    #[arg(
        long,
        env = "ETCD_SYNCER_STANDBY_ENDPOINTS",
        value_delimiter = ',',
        value_parser = CLIENT_URLS,
        value_name = "URL,.."
    )]
    pub(super) standby_endpoints: Vec<Urls>,
    /// Future peer URLs of the standby, for the printed commands. [default: those of its running
    /// members, or else the next port after each client URL's]
    #[arg(
        long,
        env = "ETCD_SYNCER_STANDBY_PEER_URLS",
        value_delimiter = ',',
        value_parser = PEER_URLS,
        value_name = "URL,.."
    )]
    standby_peer_urls: Vec<Urls>,
}

pub(super) struct Members {
    pub(super) list: Vec<InitialMember>,
    /// True if neither an option nor the standby has given the peer URLs.
    pub(super) are_assumed: bool,
}

impl MemberArgs {
    pub(super) async fn find(
        &self,
        site: Option<&str>,
        standby: Option<&ClusterConfig>,
        primary: ClusterId,
    ) -> Members {
        let known = |list| Members { list, are_assumed: false };
        if !self.initial_cluster.is_empty() {
            return known(self.initial_cluster.clone());
        }
        let mut urls = self.standby_peer_urls.concat();
        urls.retain(|url| url != AUTO);
        if !urls.is_empty() {
            return known(numbered(urls, site));
        }
        if let Some(standby) = standby
            && let Ok(Some(list)) =
                tokio::time::timeout(RESPONSE_TIMEOUT, running_members(standby, primary)).await
        {
            return known(list);
        }
        Members { list: numbered(self.assumed_urls(), site), are_assumed: true }
    }

    /// True if etcd-syncer is to reach the standby without a client certificate. Only a file has
    /// the `configured` TLS options, because `seed` has no flags for them.
    pub(super) fn will_admit_anyone(&self, configured: Option<&ClusterConfig>) -> bool {
        match configured {
            Some(standby) => !standby.session.tls().is_some_and(|tls| tls.has_certificate()),
            None => self.standby_endpoints.concat().iter().any(|url| url.starts_with("http://")),
        }
    }

    /// Has placeholders if there are no client URLs either.
    fn assumed_urls(&self) -> Vec<String> {
        let endpoints = self.standby_endpoints.concat().into_iter();
        let urls = Vec::from_iter(endpoints.filter_map(|url| {
            let scheme = if url.contains("://") { "" } else { "http://" };
            Some(format!("{scheme}{}", with_port_offset(&url, 1)?))
        }));
        if urls.is_empty() {
            return (1..=3).map(|number| format!("http://HOST{number}:2380")).collect();
        }
        urls
    }
}

fn numbered(urls: Vec<String>, site: Option<&str>) -> Vec<InitialMember> {
    let stem = site.unwrap_or("s");
    let named = |(number, url)| InitialMember { name: format!("{stem}{number}"), peer_url: url };
    (1..).zip(urls).map(named).collect()
}

/// `None` unless the endpoints lead to another cluster than the primary, and all its voters have
/// started. A member has no name before its first start.
async fn running_members(
    standby: &ClusterConfig,
    primary: ClusterId,
) -> Option<Vec<InitialMember>> {
    let cluster = standby.cluster(Role::STANDBY, Duration::ZERO);
    if cluster.find_reachable_endpoint().await.ok()?.cluster == primary {
        return None;
    }
    let mut list = Vec::new();
    for member in cluster.try_member_list().await.ok()?? {
        if member.is_learner {
            continue;
        }
        if member.name.is_empty() {
            return None;
        }
        let named = |peer_url| InitialMember { name: member.name.clone(), peer_url };
        list.extend(member.peer_urls.iter().cloned().map(named));
    }
    list.sort_by(|left, right| left.name.cmp(&right.name));
    Some(list)
}
