//! Follows the primary's member list, so that a watch outlives the configured members. IO.
//!
//! The list is used only if a configured URL has been in it. A proxy or a load balancer is never
//! bypassed, even while it is down: it may show only a namespace, or be the only permitted path.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::url::is_as_secure;
use etcd_syncer_base::text::message;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Cluster, Failure, Role};

use crate::control::{Control, MemberUrls};

const POLL_EVERY: Duration = Duration::from_secs(2);

/// Publishes the members' URLs when those in use are outdated. Runs until dropped.
pub(super) async fn follow_members(configured: ClusterConfig, control: Arc<Control>) {
    let connect = |endpoints: Vec<String>| {
        let client = ClusterConfig { endpoints, ..configured.clone() };
        client.cluster(Role::PRIMARY, Duration::ZERO)
    };
    let mut in_use = connect(control.with_discovered(configured.clone()).endpoints);
    loop {
        let known = control.primary_members.borrow().clone();
        match (read(&in_use).await, &known) {
            (Ok(Some(list)), None) if list.urls.iter().any(|url| url == in_use.endpoint()) => {
                control.primary_members.send_replace(Some(list));
            }
            (Ok(Some(list)), Some(earlier)) if list.cluster == earlier.cluster => {
                control.primary_members.send_replace(Some(list));
            }
            (Err(failure), Some(earlier)) if failure.is_retryable() => {
                let mut others = earlier.urls.clone();
                others.retain(|url| !in_use.endpoints().contains(url));
                let found = read(&connect(others)).await.ok().flatten();
                if let Some(list) = found.filter(|list| list.cluster == earlier.cluster) {
                    if replaces(&list.urls, in_use.endpoints()) {
                        let message = message![
                            "--primary-endpoints is outdated: no member responds there",
                            hint = "set it to the client URLs of the current members, because a \
                                    restart and the other commands use only the configured URLs"
                        ];
                        tracing::warn!(
                            event = "primary-endpoints-outdated",
                            members = list.urls.join(","),
                            "{message}"
                        );
                        in_use = connect(list.urls.clone());
                        control.discovered_endpoints.send_replace(list.urls.clone());
                    }
                    control.primary_members.send_replace(Some(list));
                }
            }
            _ => {}
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Members that are only down do not count as replaced: an operator may have chosen them on
/// purpose.
fn replaces(urls: &[String], endpoints: &[String]) -> bool {
    let has_left = endpoints.iter().any(|url| !urls.contains(url));
    has_left && urls.iter().any(|url| !endpoints.contains(url))
}

/// Tries each endpoint once. None without one, or from grpc-proxy, whose list has no header.
async fn read(cluster: &Cluster) -> Result<Option<MemberUrls>, Failure> {
    let mut result = Ok(None);
    for _ in cluster.endpoints() {
        let request =
            cluster.call(|to| async move { to.client.cluster_client().member_list().await });
        result = request.await.map(|response| {
            let voters = response.members().iter().filter(|member| !member.is_learner());
            let urls = voters
                .flat_map(|member| member.client_urls())
                .filter(|url| is_as_secure(url, cluster.endpoints()));
            Some(MemberUrls {
                cluster: ClusterId(response.header()?.cluster_id()),
                urls: urls.cloned().collect(),
            })
        });
        match &result {
            Err(failure) if failure.is_retryable() => cluster.switch_endpoint(),
            Ok(_) | Err(_) => break,
        }
    }
    result
}
