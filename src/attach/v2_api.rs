//! The check of `attach` for keys in the primary's v2 API.

use etcd_syncer_command::probes::v2_keys;
use etcd_syncer_net::client::Cluster;

use super::checklist::Checklist;

pub(super) async fn check(primary: &Cluster, report: &mut Checklist<'_>) {
    if let Some(found) = v2_keys::find(primary.session(), primary.endpoints()).await {
        report.warning("v2 keys", found, None);
    }
}
