//! The checks of `attach` that a failover could freeze the old primary.

use std::time::Duration;

use etcd_syncer_base::text::message;
use etcd_syncer_command::old_primary::freeze_alarms::{auth_hazard, fencing_doubt};
use etcd_syncer_config::Config;
use etcd_syncer_net::client::{Cluster, Role};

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

/// Warns of a primary that every move would refuse to freeze.
pub(super) async fn check_auth_kept(config: &Config, report: &mut Checklist<'_>) {
    let Some(primary) = config.primary.as_ref().filter(|_| config.fences_primary()) else {
        return;
    };
    let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
    // The other checks report a primary that cannot be read.
    if let Ok(Some(hazard)) = auth_hazard(&primary, config.unchecked_auth).await {
        report.warning(CHECK, message!["a move will refuse to freeze the primary: ", hazard], None);
    }
}
