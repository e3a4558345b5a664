//! The checks of `attach --source watch`. They change neither cluster.

use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_command::old_primary::primary_status::require_one_cluster;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_replica::find_checkpoint;
use etcd_syncer_source::watch::{self, NOT_SHARED, not_root_warning};

use super::checklist::{Check, Checklist};
use super::primary::PrimaryMembers;
use super::{archive, chain, data_dir, safety, standby};

/// Runs all checks for a watch source. `show` is called with each result.
pub(super) async fn preflight(
    config: &Config,
    client: &ClusterConfig,
    show: &mut dyn FnMut(&Check),
) -> Vec<Check> {
    let mut report = Checklist::new(config.connections(), show);
    if let Err(fatal) = check(config, client, &mut report).await {
        report.error("primary", fatal, None);
    }
    report.into_checks()
}

async fn check(
    config: &Config,
    client: &ClusterConfig,
    report: &mut Checklist<'_>,
) -> Result<(), Fatal> {
    let watched = watch::WatchedPrimary::discover(client, &config.replica.scope).await?;
    require_one_cluster(client, None).await?;
    let cluster = &watched.cluster;
    let revision = watched.try_watch().await?;
    report.ok("primary", format!("{} can be watched, and is at revision {revision}", watched.id));
    match watched.limitations() {
        Some(limits) => report.warning("keys", limits, None),
        None => report.ok("keys", "all keys can be read"),
    }
    if let Some(standby) = &config.standby {
        check_replication(config, standby, &watched, report).await?;
    }
    // A managed service may hide the status and the member list, and a watch needs neither.
    let (status, members) = tokio::join!(cluster.status(), cluster.member_list());
    if let Some(fatal) = status.as_ref().err().or(members.as_ref().err()) {
        report.warning("limits", fatal, None);
    }
    let used_bytes = status.ok().map(|status| status.database_bytes);
    let members = members.unwrap_or_default();
    chain::check(config, cluster, report).await;
    let safety = safety::check(config, report).await;
    data_dir::check(config, used_bytes, report);
    if config.archive.is_some() {
        check_snapshot_permission(cluster, report).await;
    }
    archive::check(config, Some(cluster), report).await;
    if let Some(standby) = config.standby.as_ref().filter(|_| !safety.has_two_standbys) {
        check_learners(&members, report);
        let primary =
            PrimaryMembers { cluster: watched.id, members, learner_id: None, voters: Vec::new() };
        standby::check(config, standby, &primary, None, used_bytes, report).await;
    }
    safety.report_unknown(report);
    Ok(())
}

/// Checks what can be replicated besides keys, and that the primary has the standby's history.
async fn check_replication(
    config: &Config,
    standby: &ClusterConfig,
    watched: &watch::WatchedPrimary,
    report: &mut Checklist<'_>,
) -> Result<(), Fatal> {
    let cluster = &watched.cluster;
    match cluster.try_listing_users().await {
        _ if config.replica.scope.is_shared() => report.ok("users", NOT_SHARED),
        Ok(()) => report.ok("users", "can be read"),
        Err(failure) if failure.is_permission_denied() && config.topology().is_pair() => {
            let found = "the primary's user lacks role root, so that site could neither be frozen \
                         in a move, nor rejoin";
            let remedy = "grant role root to etcd-syncer's user in both sites";
            report.error("users", found, Some(remedy.into()));
        }
        Err(failure) if failure.is_permission_denied() => {
            report.warning("users", not_root_warning(), None)
        }
        Err(failure) => return Err(cluster.fatal("list the users of", &failure)),
    }
    if let Err(failure) = cluster.leases().await {
        report.warning(
            "leases",
            message!["leases without keys are not replicated: ", failure.detail()],
            None,
        );
    }
    // The checks of the standby report if it cannot be read.
    if let Ok(Some(checkpoint)) =
        find_checkpoint(standby.open().cluster(), &config.replica.stream).await
        && checkpoint.primary == watched.id
    {
        watched.expect_history_of(&checkpoint);
        watched.check_history().await?;
    }
    Ok(())
}

/// An archive's bases are snapshots, which only role root may take.
async fn check_snapshot_permission(primary: &Cluster, report: &mut Checklist<'_>) {
    if let Some(denial) = primary.root_denial().await {
        let found = message![
            "the archive needs snapshots, but the primary's user lacks role root: ",
            denial.detail()
        ];
        let remedy = "grant --primary-user the root role, or set --primary-cert to the \
                      certificate of a user with that role";
        report.error("archive", found, Some(remedy.into()));
    }
}

fn check_learners(members: &[Member], report: &mut Checklist<'_>) {
    for learner in members.iter().filter(|member| member.is_learner && member.name.is_empty()) {
        let detach = Command::syncer("detach").option("member", learner.id);
        let remedy = message!["if this stream used the learner, run ", detach, " to remove it"];
        report.warning(
            "learner",
            "the primary has a learner, which a watch source does not need",
            Some(remedy),
        );
    }
}
