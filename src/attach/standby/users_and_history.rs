//! The checks of `attach` on what the stream does outside its keys: to users, roles, auth and the
//! history of other clients.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::{
    Neighbours, Store, UserSelection, check_own_names, list_of_names, names_of,
};
use etcd_syncer_net::client::{Failure, Role};
use etcd_syncer_replica::standby::read_users_of;
use etcd_syncer_replica::{ReplicaOptions, StoredOptions, Tenancy, promoted_user};
use etcd_syncer_source::primary_auth::root_login;

use super::protection::{PrimaryUsers, check_enabling, check_name};
use crate::checklist::Checklist;

const ALL_USERS: &str = "every user and role of the primary is copied, unless its name is taken, \
                         and its permissions then apply to the keys of the standby's other clients";
const COMPACTS: &str = "the stream compacts the whole standby, and a promotion also raises its \
                        revision: other clients lose their history";
const RAISES: &str = "the standby is never compacted; a promotion raises its revision, and the \
                      moved clients must be restarted";

/// `is_new` is true if the standby does not have the stream yet.
pub(super) async fn check(
    config: &Config,
    client: &ClusterConfig,
    primary: ClusterId,
    is_new: bool,
    report: &mut Checklist<'_>,
) -> Result<(), Failure> {
    let standby = client.open_without_retries();
    let standby = standby.cluster();
    standby.find_reachable_endpoint().await?;
    let mut options = config.replica.clone();
    if !options.scope.is_whole() {
        let stored = StoredOptions::read(standby, &options.stream).await?;
        options.users = Some(stored.selection(&options, is_new));
    }
    let mut tenancy = Tenancy::new(standby, &options, primary);
    let mut neighbours = Neighbours::default();
    if let Some(tenancy) = &mut tenancy {
        neighbours = tenancy.neighbours().await?;
    }
    let is_shared = !neighbours.is_empty();
    match options.compaction {
        _ if !is_shared => {}
        CompactionPolicy::None => report.ok("history", RAISES),
        CompactionPolicy::Follow => {
            report.warning("history", COMPACTS, Some("set --compaction=none".into()));
        }
    }
    let Some(of_primary) = primary_users(config).await? else {
        return Ok(());
    };
    let is_all = options.has_users() && options.users.unwrap_or_default() == UserSelection::All;
    let is_enabled = standby.is_auth_enabled().await?;
    if !is_enabled
        && let Err(why) = check_enabling(config, &of_primary, is_all && !neighbours.has_residents)
    {
        report.error("auth", why, None);
    }
    if is_all && is_new && neighbours.has_residents {
        report.warning("users", ALL_USERS, Some("set --users=scope".into()));
    }
    let Some(of_primary) = of_primary.store.filter(|_| options.has_users()) else {
        return Ok(());
    };
    if let Err(why) = check_name(config, &of_primary) {
        report.error("auth", why, None);
    }
    if !is_new || (of_primary.users.is_empty() && of_primary.roles.is_empty()) {
        return Ok(());
    }
    let of_standby = Store { enabled: is_enabled, ..read_users_of(standby).await? };
    match tenancy.filter(|_| is_shared || !is_all) {
        Some(tenancy) => report_share(tenancy, &options, &of_primary, &of_standby, report).await?,
        None => {
            let logins = [options.user.clone(), promoted_user(&options.user)];
            if let Err(why) = check_own_names(names_of(&of_standby.to_state()), &logins) {
                report.error("users", why, None);
            }
        }
    }
    Ok(())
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

/// `None` without `--primary-endpoints`, or if they do not respond, which other checks report.
async fn primary_users(config: &Config) -> Result<Option<PrimaryUsers>, Failure> {
    let Some(primary) = &config.primary else {
        return Ok(None);
    };
    let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
    if primary.find_reachable_endpoint().await.is_err_and(|failure| failure.is_retryable()) {
        return Ok(None);
    }
    let is_enabled = root_login(&primary).await?.is_some();
    let store = match read_users_of(&primary).await {
        Err(Failure::Refused(_)) => None,
        read => Some(Store { enabled: is_enabled, ..read? }),
    };
    Ok(Some(PrimaryUsers { is_enabled, store }))
}
