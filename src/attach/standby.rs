//! The checks of `attach` on the standby: whether the stream may write to it, whether it keeps the
//! primary's revisions, and whether its limits allow everything that the primary accepts.

pub(super) mod limits;
mod moves;
pub(super) mod needed_flags;
mod ordered_writes;
mod primary_flags;
mod revisions;
mod users_and_history;

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_command::old_primary::freeze_alarms::half_frozen_by;
use etcd_syncer_command::probes::standby_members::{find_divergence, find_missing};
use etcd_syncer_command::probes::standby_version::find_unsupported_version;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::client::Role;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::standby::Space;
use etcd_syncer_replica::{Claim, Contact, ContactError, first_contact};
use itertools::Itertools as _;

use self::limits::{ClusterLimits, RequestLimits};
use super::check_rules::{self, Fit, QUOTA_BYTES};
use super::checklist::Checklist;
use super::learner_checks::check_acknowledged;
use super::learner_use::resume_index;
use super::primary::{PrimaryMembers, RESPONSE_TIMEOUT, alarm_list, size};

/// `learner` is the existing learner with which replication is to resume.
pub(super) async fn check(
    config: &Config,
    client: &ClusterConfig,
    primary: &PrimaryMembers,
    learner: Option<MemberId>,
    used_bytes: Option<u64>,
    report: &mut Checklist<'_>,
) {
    let mut standby = client.open_without_retries();
    // `first_contact` explains a refusal.
    if let Err(failure) = standby.cluster().find_reachable_endpoint().await
        && failure.is_retryable()
    {
        return report.error("standby", ContactError::Unreachable(failure), None);
    }
    // Some checks send their requests only once, so all start at the member that responded.
    let client = &client.starting_at(standby.endpoint());
    let claim = Claim {
        stream: &config.replica.stream,
        primary: primary.cluster,
        scope: &config.replica.scope,
    };
    let contact = match first_contact(&mut standby, &claim).await {
        Ok(contact) => contact,
        Err(error) => {
            let swapped = if let ContactError::NotEmpty(cluster, _) = &error {
                swapped_reason(config, *cluster).await
            } else {
                None
            };
            return match swapped {
                Some(why) => report.error("standby", why, Some(SWAP_REMEDY.into())),
                None => report.error("standby", error, None),
            };
        }
    };
    if !check_endpoints(client, report).await {
        return;
    }
    report_contents(config, &contact, report);
    let checkpoint = contact.checkpoint.as_ref();
    if let (Some(learner), Some(index)) = (learner, resume_index(checkpoint)) {
        check_acknowledged(config, primary, learner, index, report);
    }
    revisions::check(config, &contact, report).await;
    Box::pin(moves::check(config, client, report)).await;
    if let Some(found) = find_unsupported_version(&client.members()).await {
        report.warning("standby", found, None);
    }
    if let Err(failure) = users_and_history::check(config, client, primary.cluster, report).await {
        report.error(
            "standby",
            message!["cannot check the users and other clients: ", failure],
            None,
        );
    }
    if let Err(fatal) = check_limits(config, client, &contact, primary, used_bytes, report).await {
        report.error("standby", fatal.message, None);
    }
}

fn report_contents(config: &Config, contact: &Contact, report: &mut Checklist<'_>) {
    let found = match &contact.checkpoint {
        None if config.replica.scope.is_shared() => {
            "does not have this stream yet; its existing keys and users are kept"
        }
        None if !config.replica.scope.is_whole() => {
            "is writable, and has no key in the stream's scope"
        }
        None => "is empty and writable",
        Some(checkpoint) => &format!(
            "has this primary's data up to index {}; replication resumes from there",
            checkpoint.index
        ),
    };
    report.ok("standby", format!("{} {found}", contact.cluster));
}

const SWAP_REMEDY: &str = "swap the URLs of --standby-endpoints and --primary-endpoints, and list \
                           the other cluster's members in --primary-peer-urls";

/// Called when the configured standby is not empty. If the configured primary would be a valid
/// standby for that cluster, the options are probably swapped, and this returns the explanation.
async fn swapped_reason(config: &Config, standby: ClusterId) -> Option<&'static str> {
    let scope = &config.replica.scope;
    let claim = Claim { stream: &config.replica.stream, primary: standby, scope };
    let mut primary = config.primary.as_ref()?.open();
    let contact = first_contact(&mut primary, &claim).await.ok()?;
    Some(match contact.checkpoint {
        Some(_) => {
            "the primary and standby options are swapped: the cluster specified as the primary \
             is a copy of the cluster specified as the standby"
        }
        None => {
            "the primary and standby options are probably swapped: the cluster specified as the \
             primary is empty, and the cluster specified as the standby has keys"
        }
    })
}

/// Returns true if all reachable standby endpoints have the same data.
async fn check_endpoints(client: &ClusterConfig, report: &mut Checklist<'_>) -> bool {
    if let Err(failure) = client.cluster(Role::STANDBY, client.timeout).check_password().await {
        report.warning("standby", failure.detail(), None);
    }
    let members = client.members();
    let clusters = members.clusters(RESPONSE_TIMEOUT).await;
    if let Some(found) = find_divergence(&members).await {
        report.error("standby", found, None);
        return false;
    }
    let unreachable = client.endpoints.len() - clusters.len();
    if unreachable > 0 {
        let found = format!("no response from {unreachable} of --standby-endpoints");
        report.warning("standby", found, Some("restore these members".into()));
    } else if let Some(found) = find_missing(&members).await {
        report.warning("standby", found, None);
    }
    true
}

/// Checks that every member of the standby can store the primary's data, and accepts every request
/// that any member of the primary accepts.
async fn check_limits(
    config: &Config,
    standby: &ClusterConfig,
    contact: &Contact,
    primary: &PrimaryMembers,
    used_bytes: Option<u64>,
    report: &mut Checklist<'_>,
) -> Result<(), Fatal> {
    let cluster = standby.connect(Role::STANDBY).await?;
    let alarms = cluster.alarms().await?;
    if !alarms.is_empty() {
        let found = format!("the standby has alarms: {}", alarm_list(&alarms));
        let kinds: Vec<AlarmType> = alarms.iter().map(|(_, kind)| *kind).collect();
        let is_frozen = !half_frozen_by(&alarms).is_empty();
        let remedy = check_rules::alarm_remedy(&standby.connection_flags, is_frozen, &kinds);
        report.error("limits", found, Some(remedy));
        return Ok(());
    }
    let listed = cluster.try_member_list().await;
    let listed = listed.map_err(|failure| cluster.fatal("list the members of", &failure))?;
    if listed.is_none() {
        let found = "grpc-proxy hides the standby's members, so their limits are unknown, and a \
                     member that is down goes unnoticed";
        report.warning("limits", found, None);
    }
    let members = listed.unwrap_or_default();
    let has_ordered_writes = ordered_writes::check(standby, contact, &members, report).await?;
    let limits = limits::of(&members, &standby.endpoints, &standby.session).await;
    let earlier_checks = report.count();
    warn_unreachable("standby", &limits.unreachable, report);
    check_quota(&limits.members, used_bytes, report);
    let primary_limits = primary_limits(config, primary).await;
    warn_unreachable("primary", &primary_limits.unreachable, report);
    if config.replica.scope.is_whole() && !config.is_failback {
        compare_quotas(&primary_limits.members, &limits.members, report);
    }
    let primary_limit = (primary_limits.members.iter())
        .map(|member| member.request_bytes)
        .max()
        .unwrap_or_else(|| primary.request_bytes_max());
    check_requests(config, primary_limit, &limits.members, has_ordered_writes, report);
    let (of_primary, of_standby) = (&primary_limits.members, &limits.members);
    primary_flags::check_txn_ops(of_primary, of_standby, contact.txn_ops_max, report);
    primary_flags::check_compaction(of_primary, of_standby, report);
    // The checks above record only warnings and errors.
    if report.count() == earlier_checks && !limits.members.is_empty() {
        report.ok(
            "limits",
            "the standby's limits are sufficient for the primary's data and requests",
        );
    }
    Ok(())
}

fn warn_unreachable(side: &str, unreachable: &[String], report: &mut Checklist<'_>) {
    if !unreachable.is_empty() {
        let names = unreachable.iter().map(|name| name.escaped()).join(", ");
        let found = format!("the limits of {names} of the {side} are unknown: no response");
        let remedy =
            format!("add the member's client URL to --{side}-endpoints, or restore the member");
        report.warning("limits", found, Some(remedy.into()));
    }
}

fn check_quota(standby: &[RequestLimits], used_bytes: Option<u64>, report: &mut Checklist<'_>) {
    let assumed_quota = |member: &RequestLimits| member.quota_bytes.unwrap_or(QUOTA_BYTES);
    let smallest = standby.iter().min_by_key(|member| assumed_quota(member));
    let (Some(smallest), Some(used)) = (smallest, used_bytes) else {
        return;
    };
    let quota = assumed_quota(smallest);
    let space = Space { used, quota };
    // An aligned standby also needs more space than the primary for its history.
    if space.has_room_for(used) {
        return;
    }
    let found = format!(
        "the primary's database uses {}, but member {} of the standby has a quota of {}",
        size(used),
        smallest.name.in_quotes(),
        size(quota)
    );
    let quota = used.saturating_mul(4).max(QUOTA_BYTES);
    let remedy = format!("start the standby's members with --quota-backend-bytes={quota}");
    if space.is_nearly_full() {
        report.error("limits", found, Some(remedy.into()))
    } else {
        let found = found + ", which may not be enough for its history and for a promotion";
        report.warning("limits", found, Some(remedy.into()));
    }
}

/// Warns if the primary may grow beyond the standby's quota. A cluster is full as soon as one of
/// its members is.
fn compare_quotas(
    primary: &[RequestLimits],
    standby: &[RequestLimits],
    report: &mut Checklist<'_>,
) {
    let smallest = |members: &[RequestLimits]| {
        let quotas = members.iter().filter_map(|member| member.quota_bytes);
        quotas.min()
    };
    if let (Some(primary), Some(standby)) = (smallest(primary), smallest(standby))
        && standby < primary
    {
        let found = format!(
            "the primary has a quota of {}, but the standby only {}, so the standby would be full \
             first",
            size(primary),
            size(standby)
        );
        let remedy =
            format!("start the standby's members with --quota-backend-bytes={primary} or more");
        report.warning("limits", found, Some(remedy.into()));
    }
}

async fn primary_limits(config: &Config, primary: &PrimaryMembers) -> ClusterLimits {
    let client = config.primary.as_ref();
    let endpoints = client.map_or(&[][..], |client| &client.endpoints);
    let session = client.map_or_else(|| AuthSession::new(None), |client| client.session.clone());
    limits::of(&primary.members, endpoints, &session).await
}

/// `primary_limit` is the size of the largest request that a member of the primary accepts.
fn check_requests(
    config: &Config,
    primary_limit: u64,
    standby: &[RequestLimits],
    has_ordered_writes: bool,
    report: &mut Checklist<'_>,
) {
    let Some(smallest) = standby.iter().min_by_key(|member| member.request_bytes) else {
        return;
    };
    let exchanges_roles = config.topology().is_pair() || config.is_failback;
    let can_exceed = has_ordered_writes && check_rules::fits_a_proposal(primary_limit);
    let remedy = |bytes| format!("start the standby's members with --max-request-bytes={bytes}");
    let primary_size = size(primary_limit);
    let standby_size = size(smallest.request_bytes);
    match check_rules::fit(primary_limit, smallest.request_bytes) {
        Fit::All => {}
        Fit::AlmostAll if can_exceed => {}
        Fit::AlmostAll => {
            let found = format!(
                "the primary accepts requests of {primary_size}, and member {} of the standby \
                 {standby_size}: each write also carries a checkpoint and the key names, and \
                 replication halts at a write that then exceeds the limit",
                smallest.name.in_quotes()
            );
            let mut remedy = remedy(check_rules::required_request_bytes(primary_limit));
            if exchanges_roles && check_rules::fits_a_proposal(primary_limit) {
                remedy = format!("use ordered writes, which can exceed the limit, or {remedy}");
            }
            report.warning("limits", found, Some(remedy.into()));
        }
        Fit::NotAll => {
            let effect = if can_exceed {
                "after a move, it rejects the larger ones"
            } else {
                "replication halts at the first entry that exceeds the limit"
            };
            let found = format!(
                "the primary accepts requests of {primary_size}, but {} of the standby only \
                 {standby_size}: {effect}",
                smallest.name.escaped()
            );
            let is_equal_enough = exchanges_roles || can_exceed;
            let remedy = remedy(check_rules::advised_request_bytes(primary_limit, is_equal_enough));
            if config.is_failback {
                report.warning("limits", found, Some(remedy.into()))
            } else {
                report.error("limits", found, Some(remedy.into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::command_hints::Connections;

    use super::*;
    use crate::checklist::Check;

    #[test]
    fn member_names_are_escaped() {
        let name = "a\n`b`".to_owned();
        let mut show = |_: &Check| ();
        let mut report = Checklist::new(Connections::default(), &mut show);
        warn_unreachable("standby", std::slice::from_ref(&name), &mut report);
        let member = RequestLimits { name, quota_bytes: Some(1), ..RequestLimits::default() };
        check_quota(&[member], Some(2), &mut report);
        let checks = report.into_checks();
        assert_eq!(checks.len(), 2);
        for check in checks {
            assert!(check.found.contains(r"a\n\x60b\x60"), "{}", check.found);
        }
    }
}
