//! The checks of `attach` on what the stream does outside its keys: to users, roles, auth and the
//! history of other clients.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_command::safety::Occupancy;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::{Store, list_of_names, names_of};
use etcd_syncer_net::client::{Failure, Role};
use etcd_syncer_replica::standby::read_users_of;
use etcd_syncer_replica::{ReplicaOptions, Tenancy};

use crate::checklist::Checklist;

const ALL_USERS: &str = "every user and role of the primary is copied, unless its name is taken, \
                         and its permissions then apply to the keys of the standby's other clients";
const COMPACTS: &str = "the stream compacts the whole standby, and a promotion also raises its \
                        revision: other clients lose their history";
const RAISES: &str = "the standby is never compacted; a promotion raises its revision, and the \
                      moved clients must be restarted";

pub(super) async fn check(
    config: &Config,
    client: &ClusterConfig,
    primary: ClusterId,
    report: &mut Checklist<'_>,
) -> Result<(), Failure> {
    let standby = client.open_without_retries();
    let standby = standby.cluster();
    standby.find_reachable_endpoint().await?;
    let occupancy = Occupancy::read(standby, &config.replica, primary).await?;
    let Occupancy { options, neighbours, is_new, .. } = &occupancy;
    match options.compaction {
        _ if neighbours.is_empty() => {}
        CompactionPolicy::None => report.ok("history", RAISES),
        CompactionPolicy::Follow => {
            report.warning("history", COMPACTS, Some("set --compaction=none".into()));
        }
    }
    if !is_new || !options.has_users() || occupancy.owns_users() {
        return Ok(());
    }
    if occupancy.replicates_all_users() && neighbours.has_residents {
        report.warning("users", ALL_USERS, Some("set --users=scope".into()));
    }
    let Some((of_primary, tenancy)) = primary_users(config).await?.zip(occupancy.tenancy) else {
        return Ok(());
    };
    if of_primary.users.is_empty() && of_primary.roles.is_empty() {
        return Ok(());
    }
    let enabled = standby.is_auth_enabled().await?;
    let of_standby = Store { enabled, ..read_users_of(standby).await? };
    report_share(tenancy, &occupancy.options, &of_primary, &of_standby, report).await
}

/// Lists what a stream replicates into a standby whose users it does not own.
async fn report_share(
    mut tenancy: Tenancy,
    options: &ReplicaOptions,
    primary: &Store,
    standby: &Store,
    report: &mut Checklist<'_>,
) -> Result<(), Failure> {
    let share = tenancy.share(&primary.to_state(), standby, &options.user).await?.share;
    let copied = match names_of(&share.wanted) {
        names if names.is_empty() => "no user or role".to_owned(),
        names => list_of_names(&names),
    };
    let auth = match (standby.enabled, share.wanted.is_enabled()) {
        (true, _) => "stays enabled",
        (false, true) => "will be enabled",
        (false, false) => "stays disabled",
    };
    report.ok("users", format!("replicates {copied}; the standby's auth {auth}"));
    for warning in share.warnings() {
        report.warning("users", warning, None);
    }
    Ok(())
}

/// `None` if they cannot be read, which other checks report.
async fn primary_users(config: &Config) -> Result<Option<Store>, Failure> {
    let Some(primary) = &config.primary else {
        return Ok(None);
    };
    let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
    if primary.find_reachable_endpoint().await.is_err_and(|failure| failure.is_retryable()) {
        return Ok(None);
    }
    match read_users_of(&primary).await {
        Err(Failure::Refused(_)) => Ok(None),
        read => Ok(Some(Store { enabled: primary.has_enabled_auth().await?, ..read? })),
    }
}
