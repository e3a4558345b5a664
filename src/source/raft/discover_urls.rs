//! Finds the primary's current peer and client URLs when its members were replaced and the
//! configured URLs no longer respond. IO.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::url::is_as_secure;
use etcd_syncer_base::text::message;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::MemberClients;
use etcd_syncer_net::peer::Transport;
use etcd_syncer_net::peer::member_lookup::{self, Enrollment, Lookup};
use etcd_syncer_replica::find_checkpoint;

use super::join::JOIN_TIMEOUT;
use super::shared_state::ActiveLearner;

impl ActiveLearner<'_> {
    /// Queries the members that connect to this instance's peer port, which send their own peer
    /// URLs. Only members of the checkpoint's primary are accepted, so a new stream never follows
    /// an incoming connection.
    pub(super) async fn find_through_inbound_peers(&self) -> Option<Enrollment> {
        let mut senders = self.transport.pre_join_senders();
        let mut known = self.peers.urls.known();
        if known.is_empty() {
            known.push(self.peers.advertise.clone());
        }
        senders.retain(|sender| is_as_secure(&sender.url, &known));
        if senders.is_empty() {
            return None;
        }
        let standby = self.context.config.standby.as_ref()?.open_without_retries();
        standby.cluster().find_reachable_endpoint().await.ok()?;
        let stream = &self.context.config.replica.stream;
        // Errors are ignored, as the next attempt follows within seconds.
        let primary = find_checkpoint(standby.cluster(), stream).await.ok()??.primary;
        let urls: Vec<String> = senders
            .into_iter()
            .filter(|sender| sender.cluster == primary)
            .map(|sender| sender.url)
            .collect();
        let tls = self.peers.tls.as_ref();
        let own_url = &self.peers.advertise;
        let found = match member_lookup::find_self(tls, &urls, own_url, JOIN_TIMEOUT).await {
            Ok(Lookup::Found(found)) => found,
            Err(member_lookup::JoinError::Voter { found, .. }) => *found,
            Ok(Lookup::NotListed { .. }) | Err(_) => return None,
        };
        if found.identity.cluster != primary || found.versions.is_none() {
            return None;
        }
        let voters = found.members.iter().filter(|member| !member.is_learner);
        let urls = voters.flat_map(|member| member.peer_urls.first());
        let message = message![
            "--primary-peer-urls is outdated: no member responds there",
            hint = "set it to the peer URLs of the current members"
        ];
        tracing::warn!(
            event = "primary-peer-urls-outdated",
            members = itertools::join(urls, ","),
            "{message}"
        );
        Some(found)
    }
}

/// Returns the voters' client URLs from the member list, if any of them is not configured and a
/// member responds.
pub(super) async fn client_urls(
    transport: &Transport,
    configured: &ClusterConfig,
    primary: ClusterId,
) -> Option<Vec<String>> {
    let urls = advertised_urls(transport, configured);
    if urls.iter().all(|url| configured.endpoints.contains(url)) {
        return None;
    }
    let members = MemberClients::new(urls.clone(), &configured.session);
    let readings = members.read(primary).await.unwrap_or_default();
    (!readings.is_empty()).then_some(urls)
}

/// The voters' client URLs in the member list, except those that would give up TLS.
pub(super) fn advertised_urls(transport: &Transport, configured: &ClusterConfig) -> Vec<String> {
    let voters = transport.members().into_iter().filter(|member| !member.is_learner);
    let urls = voters.flat_map(|member| member.client_urls);
    urls.filter(|url| is_as_secure(url, &configured.endpoints)).collect()
}
