//! The check of `attach` for a primary that belongs to a platform on which a learner does harm. IO.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_net::client::Cluster;

use super::checklist::Checklist;
use super::platform_markers::{self, is_named_by_k3s};

/// Refuses only a learner that is certain to be promoted. A marker alone gets a warning, because a
/// replicated or restored copy of the platform's etcd has the same keys.
pub(super) async fn check(cluster: &Cluster, members: &[Member], report: &mut Checklist<'_>) {
    let mut stored = BTreeMap::new();
    for key in platform_markers::keys(members) {
        match cluster.read(key.as_bytes()).await {
            Ok(found) => stored.extend(found.map(|found| (key, found.value))),
            Err(failure) => {
                return report.error("client URLs", cluster.fatal("read", &failure), None);
            }
        }
    }
    for platform in platform_markers::recognise(members, &stored) {
        let found =
            format!("the primary appears to belong to {}, which {}", platform.name, platform.harm);
        let remedy = Some("use --source watch, which needs no learner".into());
        if platform.promotes_learners && members.iter().any(is_named_by_k3s) {
            report.error("learner", found, remedy);
        } else {
            report.warning("learner", found, remedy);
        }
    }
}
