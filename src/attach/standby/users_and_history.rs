//! The checks of `attach` that announce what the stream does outside its keys: to users, roles,
//! auth and the history of other clients.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::plan::auth::{
    Name, Store, UserSelection, list_of_names, names_of,
};
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_replica::Tenancy;
use etcd_syncer_replica::standby::read_users_of;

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
    let options = &config.replica;
    standby.cluster().find_reachable_endpoint().await?;
    let mut tenancy = Tenancy::new(standby.cluster(), options, primary);
    let mut is_shared = false;
    if let Some(tenancy) = &mut tenancy {
        is_shared = !tenancy.neighbours().await?.is_empty();
    }
    match options.compaction {
        _ if !is_shared => {}
        CompactionPolicy::None => report.ok("history", RAISES),
        CompactionPolicy::Follow => {
            report.warning("history", COMPACTS, Some("set --compaction=none".into()));
        }
    }
    let is_all = options.users == Some(UserSelection::All);
    if !options.has_users() || !is_new {
        return Ok(());
    }
    let (primary_auth, standby_auth) =
        match (primary_users(config).await, read_auth(standby.cluster()).await) {
            (Ok(Some(primary_auth)), _)
                if primary_auth.users.is_empty() && primary_auth.roles.is_empty() =>
            {
                return Ok(());
            }
            (Ok(Some(primary_auth)), Ok(standby_auth)) => (primary_auth, standby_auth),
            (_, Ok(standby_auth)) if !is_shared && is_all => {
                report_replaced(config, "if the primary has users, ", &standby_auth, report);
                return Ok(());
            }
            _ if is_shared && is_all => {
                report.warning("users", ALL_USERS, Some("set --users=scope".into()));
                return Ok(());
            }
            _ => return Ok(()),
        };
    let Some(mut tenancy) = tenancy.filter(|_| is_shared || !is_all) else {
        report_replaced(config, "", &standby_auth, report);
        return Ok(());
    };
    let share = tenancy.share(&primary_auth.to_state(), &standby_auth, &options.user).await?.share;
    let copied = match names_of(&share.wanted) {
        names if names.is_empty() => "no user or role".to_owned(),
        names => list_of_names(&names),
    };
    let auth = match (standby_auth.enabled, share.wanted.is_enabled()) {
        (true, _) => "stays enabled",
        (false, true) => "will be enabled",
        (false, false) => "stays disabled",
    };
    report.ok("users", format!("replicates {copied}; the standby's auth {auth}"));
    if is_all && share.claimed.has_residents(primary) {
        report.warning("users", ALL_USERS, Some("set --users=scope".into()));
    }
    for warning in share.warnings() {
        report.warning("users", warning, None);
    }
    Ok(())
}

async fn read_auth(cluster: &Cluster) -> Result<Store, Failure> {
    Ok(Store { enabled: cluster.is_auth_enabled().await?, ..read_users_of(cluster).await? })
}

/// `None` without `--primary-endpoints`.
async fn primary_users(config: &Config) -> Result<Option<Store>, Failure> {
    let Some(primary) = &config.primary else {
        return Ok(None);
    };
    let primary = primary.cluster(Role::PRIMARY, std::time::Duration::ZERO);
    primary.find_reachable_endpoint().await?;
    read_auth(&primary).await.map(Some)
}

/// Warns if a stream that has the standby to itself will replace existing users.
fn report_replaced(
    config: &Config,
    condition: &str,
    standby_auth: &Store,
    report: &mut Checklist<'_>,
) {
    let mut names = names_of(&standby_auth.to_state());
    names.remove(&Name::User(config.replica.user.clone()));
    if !names.is_empty() {
        let found = format!(
            "{condition}the primary's users, passwords and auth setting replace the standby's, \
             which has {}",
            list_of_names(&names)
        );
        let remedy = "if other clients use the standby, set --users=scope";
        let remedy = (!config.replica.scope.is_whole()).then(|| remedy.into());
        report.warning("users", found, remedy);
    }
}
