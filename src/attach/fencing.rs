//! The checks of `attach` that a failover could freeze the old primary.

use etcd_syncer_base::text::message;
use etcd_syncer_command::old_primary::freeze_alarms::fencing_doubt;
use etcd_syncer_config::Config;
use etcd_syncer_net::client::Cluster;

use super::checklist::Checklist;

const CHECK: &str = "failover";
const CANNOT_FREEZE: &str = "a failover could not freeze the old primary";
const BY_HAND: &str = "if you will stop the old primary yourself, set --fence-primary=false";

/// Checks a stream with a learner. Role root is already required for adding the learner.
pub(super) fn check_learner(config: &Config, report: &mut Checklist<'_>) {
    if config.fences_primary() && config.primary.is_none() {
        let found = message![
            "{CANNOT_FREEZE}, because --primary-endpoints is missing",
            hint = "set it for this command and for `run`",
            hint = "{BY_HAND}"
        ];
        report.error(CHECK, found, None);
    }
}

pub(super) async fn check_watch(config: &Config, primary: &Cluster, report: &mut Checklist<'_>) {
    // Sites need role root for every move, which the check of the users reports.
    if !config.fences_primary() || config.topology().is_pair() {
        return;
    }
    if let Some(doubt) = fencing_doubt(primary, config.fencing).await {
        report.error(CHECK, doubt, None);
    } else if let Err(failure) = primary.try_listing_users().await {
        let found = message![
            "{CANNOT_FREEZE}: ",
            failure.detail(),
            hint = "grant role root to --primary-user",
            hint = "{BY_HAND}"
        ];
        report.error(CHECK, found, None);
    }
}
