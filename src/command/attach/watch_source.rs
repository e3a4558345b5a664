//! The checks of `attach --source watch`, and the detection of primaries (k3s, RKE2) that support
//! only a watch source. Changes nothing.

use super::checklist::{Check, Checklist};
use super::primary::PrimaryMembers;
use super::{chain, data_dir, standby};
use crate::client::Cluster;
use crate::command::primary_status::require_one_cluster;
use crate::config::{ClusterConfig, Config};
use crate::etcd::member::Member;
use crate::exit::{Cause, Fatal};
use crate::pipeline::reserved::checkpoint_key;
use crate::replica::decode_active_checkpoint;
use crate::source::watch::{self, NOT_ROOT, NOT_SHARED};
use crate::text::{Command, message};

/// Runs all checks for a watch source. `show` is called with each result.
pub async fn preflight(
    config: &Config,
    client: &ClusterConfig,
    show: &mut dyn FnMut(&Check),
) -> Vec<Check> {
    let mut report = Checklist::new(config.connections(), show);
    if let Err(fatal) = Box::pin(check(config, client, &mut report)).await {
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
    let (cluster, revision) = (&watched.cluster, watched.try_watch().await?);
    report.ok(
        "primary",
        format!(
            "{} can be watched, and is at revision {revision}",
            watched.id
        ),
    );
    match watched.limitations() {
        Some(limits) => report.warning("keys", limits, None),
        None => report.ok("keys", "all keys can be read"),
    }
    match cluster.try_listing_users().await {
        _ if config.replica.scope.is_shared() => report.ok("users", NOT_SHARED),
        Ok(()) => report.ok("users", "can be read"),
        Err(failure) if failure.is_permission_denied() => report.warning("users", NOT_ROOT, None),
        Err(failure) => return Err(cluster.fatal("list the users of", &failure)),
    }
    if let Err(failure) = cluster.leases().await {
        report.warning(
            "leases",
            format!(
                "leases without keys are not replicated: {}",
                failure.reason()
            ),
            None,
        );
    }
    // An unreadable standby is reported by the standby checks below.
    if let Ok(Some(stored)) = config
        .standby
        .open()
        .cluster()
        .read(&checkpoint_key(&config.replica.stream))
        .await
        && let Ok(held) = decode_active_checkpoint(&stored.value, Cause::Failed)
        && held.primary == watched.id
    {
        watched.expect_history_of(&held);
        watched.check_history().await?;
    }
    // A managed service may hide the status and the member list, and a watch needs neither.
    let sizes = tokio::try_join!(cluster.status(), cluster.member_list());
    let sizes = sizes.inspect_err(|fatal| report.warning("limits", fatal, None));
    let (used_bytes, members) = sizes
        .map(|(status, members)| (u64::try_from(status.db_size()).ok(), members))
        .unwrap_or_default();
    check_learners(&members, report);
    chain::check(cluster, report).await;
    data_dir::check(config, used_bytes, report);
    let primary = PrimaryMembers {
        cluster: watched.id,
        members,
        learner_id: None,
        voters: Vec::new(),
    };
    Box::pin(standby::check(config, &primary, used_bytes, report)).await;
    Ok(())
}

fn check_learners(members: &[Member], report: &mut Checklist<'_>) {
    for learner in members
        .iter()
        .filter(|member| member.is_learner && member.name.is_empty())
    {
        let detach = Command::syncer("detach").option("member", learner.id);
        let remedy = message![
            "if this stream used the learner, run ",
            detach,
            " to remove it"
        ];
        report.warning(
            "learner",
            "the primary has a learner, which a watch source does not need",
            Some(remedy),
        );
    }
}

/// Refuses a learner for the embedded etcd of k3s and RKE2, which promotes every learner to a
/// voter. A replicated copy of such a cluster has the same keys but different member names, and
/// gets only a warning.
///
/// # Source
/// k3s `pkg/etcd/etcd.go`: `AddressKey`, `setName`, `manageLearners`.
pub(super) async fn check_distribution(
    cluster: &Cluster,
    members: &[Member],
    report: &mut Checklist<'_>,
) {
    let is_named_so = |member: &Member| {
        let suffix = member
            .name
            .rsplit_once('-')
            .map_or("", |(_, suffix)| suffix);
        suffix.len() == 8 && suffix.bytes().all(|digit| digit.is_ascii_hexdigit())
    };
    for name in ["k3s", "rke2"] {
        let found = format!(
            "the primary contains keys of {name}, whose embedded etcd promotes every learner to \
             a voter"
        );
        let remedy = Some("use --source watch, which needs no learner".into());
        match cluster
            .read(format!("{name}/apiaddresses").as_bytes())
            .await
        {
            Ok(None) => {}
            Ok(Some(_)) if members.iter().any(is_named_so) => {
                report.error("learner", found, remedy)
            }
            Ok(Some(_)) => report.warning("learner", found, remedy),
            Err(failure) => {
                return report.error("client URLs", cluster.fatal("read", &failure), None);
            }
        }
    }
}
