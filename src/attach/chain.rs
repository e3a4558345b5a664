//! The check of `attach` for a primary that is itself a standby.

use etcd_syncer_base::text::Escape as _;
use etcd_syncer_config::Config;
use etcd_syncer_net::client::Cluster;
use etcd_syncer_status::FirstHop;

use super::checklist::Checklist;

/// A standby keeps its primary's leases only in its ledger, which is not replicated.
pub(super) async fn check(config: &Config, primary: &Cluster, report: &mut Checklist<'_>) {
    let options = &config.replica;
    let own_stream = config.standby_site().map(|_| options.stream.as_str());
    let hops = match FirstHop::list(primary, &options.scope, own_stream).await {
        Ok(hops) => hops,
        // The user of a watch may have permissions for a prefix only.
        Err(failure) if failure.is_permission_denied() => return,
        Err(failure) => {
            return report.warning("chain", primary.fatal("read the streams of", &failure), None);
        }
    };
    let Some(hop) = hops.into_iter().find(FirstHop::withholds_leases) else {
        return;
    };
    let found = format!(
        "the primary is itself a standby, without the leases of stream {}: if it is lost before \
         its promotion, those locks and other leased keys never expire in the copy",
        hop.stream.in_quotes()
    );
    let remedy = "replicate from the original primary, or delete such keys after a failover";
    report.warning("chain", found, Some(remedy.into()));
}
