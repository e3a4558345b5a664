//! The check of `attach` for a primary that is itself a standby.

use etcd_syncer_base::text::Escape as _;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_status::{StoredState, stored_streams};

use super::checklist::Checklist;

/// A standby keeps its primary's leases only in its ledger, which is not replicated.
pub(super) async fn check(primary: &Cluster, report: &mut Checklist<'_>) {
    let streams = match stored_streams(primary).await {
        Ok(streams) => streams,
        // The user of a watch may have permissions for a prefix only.
        Err(failure) if failure.is_permission_denied() => return,
        Err(failure) => {
            return report.warning("chain", primary.fatal("read the streams of", &failure), None);
        }
    };
    let incoming = streams.iter().find(|stream| {
        let checkpoint = stream.checkpoint.as_ref();
        let is_from_etcd =
            checkpoint.is_some_and(|checkpoint| checkpoint.foreign_primary.is_none());
        is_from_etcd && stream.state != StoredState::Promoted
    });
    let Some(stream) = incoming else {
        return;
    };
    let found = format!(
        "the primary is itself a standby, without the leases of stream {}: if it is lost before \
         its promotion, those locks and other leased keys never expire in the copy",
        stream.name.in_quotes()
    );
    let remedy = "replicate from the original primary, or delete such keys after a failover";
    report.warning("chain", found, Some(remedy.into()));
}
