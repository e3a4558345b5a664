//! Finds a client URL at which a learner can ask whether the primary has auth enabled. The log
//! tells that only after the keys that were written before. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::client::{Cluster, ClusterOptions, Role};
use etcd_syncer_replica::PrimaryAuth;

use super::shared_state::ActiveLearner;
use crate::primary_auth::root_login;

const TIMEOUT: Duration = Duration::from_secs(2);

impl ActiveLearner<'_> {
    /// Tries the configured endpoints, and then those in the member list. No login is sent.
    pub(super) async fn primary_auth(
        &self,
        primary: ClusterId,
    ) -> Result<Option<PrimaryAuth>, Message> {
        let configured = self.context.primary_config();
        let tls = configured.as_ref().and_then(|client| client.session.tls().cloned());
        let voters = self.transport.members().into_iter().filter(|member| !member.is_learner);
        let advertised = voters.flat_map(|member| member.client_urls);
        let configured = configured.into_iter().flat_map(|client| client.endpoints);
        for url in Vec::from_iter(configured.chain(advertised)) {
            if url.starts_with("https:") != tls.is_some() {
                continue;
            }
            let options = ClusterOptions {
                role: Role::PRIMARY,
                endpoints: vec![url],
                timeout: TIMEOUT,
                retry_timeout: Duration::ZERO,
                needs_leader: true,
            };
            let member = Cluster::new(options, AuthSession::new(None).with_tls(tls.clone()));
            match root_login(&member).await {
                Ok(Some(root)) => return Ok(Some(PrimaryAuth::Replicated { root })),
                // An advertised URL, such as localhost's, may lead to another cluster.
                Ok(None) => {
                    let header = member.find_reachable_endpoint().await;
                    if header.is_ok_and(|header| header.cluster == primary) {
                        return Ok(None);
                    }
                }
                Err(failure) => tracing::debug!(%failure, "cannot query the primary's auth"),
            }
        }
        Err(message![
            "no client URL of the primary responds",
            hint = "set --primary-endpoints and its TLS options, or seed the standby"
        ])
    }
}
