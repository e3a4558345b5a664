//! Avoids the members of the primary whose data the archive has found to differ. IO.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_config::ClusterConfig;
use futures_util::future::join_all;

/// Returns the client settings with only the endpoints at which another member responds. Returns
/// them unchanged if no member is distrusted, or if no other member responds.
pub async fn without_members(
    mut primary: ClusterConfig,
    distrusted: &BTreeSet<MemberId>,
) -> ClusterConfig {
    if distrusted.is_empty() {
        return primary;
    }
    let members = primary.members();
    let responders = join_all(members.each().map(|client| client.identify())).await;
    let mut trusted = Vec::new();
    let mut has_distrusted = false;
    for (endpoint, responder) in primary.endpoints.iter().zip(responders) {
        match responder {
            Ok(responder) if distrusted.contains(&responder.member) => has_distrusted = true,
            Ok(_) => trusted.push(endpoint.clone()),
            Err(failure) => tracing::debug!(endpoint, %failure, "cannot identify a member"),
        }
    }
    if !trusted.is_empty() {
        primary.endpoints = trusted;
    } else if has_distrusted {
        tracing::warn!(
            event = "only-distrusted-member",
            "WARNING: reading a member whose data is probably damaged, because no other member of \
             the primary responds"
        );
    }
    primary
}
