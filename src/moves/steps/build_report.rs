//! Builds the report of a promotion from the state of the standby that it has just opened.

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, Leases as _, Standby as _};
use etcd_syncer_replica::{Promoting, locked_out_users};

use super::open_standby::Opened;
use crate::context::assessment::{Assessment, backlog};
use crate::context::clusters::Clusters;
use crate::report::client_impact::{RepeatedPuts, lost_locks};
use crate::report::promotion::PromotionReport;
use crate::report::step_timings::StepLog;

const AUTH_KEPT: &str =
    "left auth enabled, although the primary had it disabled at the last replicated entry";

/// The caller fills in the results of the later steps.
pub(crate) async fn report(
    clusters: &Clusters,
    assessment: &Assessment,
    promoting: &mut Promoting<EtcdStandby>,
    opened: Opened,
    steps: &mut StepLog<'_>,
) -> Result<PromotionReport, Fatal> {
    let record = promoting.record().clone();
    let checkpoint = &record.checkpoint;
    let alarms = promoting.standby().alarms().await?;
    let about = promoting.standby().about().await?;
    let has_auth = promoting.standby().is_auth_enabled().await?;
    let is_primary_fenced = promoting.is_primary_fenced().await?;
    let wants_auth = promoting.state().auth().is_enabled();
    let auth = promoting.state().auth();
    let locked_out = locked_out_users(auth, promoting.unreplicated_passwords());
    let has_users = !checkpoint.scope.mode.is_shared();
    if has_users && has_auth && !wants_auth && auth.is_used() {
        steps.warning("auth-kept", AUTH_KEPT);
    }
    Ok(PromotionReport {
        stream: clusters.stream.clone(),
        standby: about.cluster,
        primary: checkpoint.primary,
        index: checkpoint.index.0,
        revision: checkpoint.revision.0,
        written_at: checkpoint.time,
        brought_over: 0,
        missing_at_least: missing_at_least(clusters, assessment, checkpoint),
        missing_about: backlog(checkpoint).filter(|_| !assessment.moves_stopped_keys),
        leases: opened.leases,
        users_without_password: Vec::from_iter(locked_out),
        alarms: alarms.iter().map(describe_alarm).collect(),
        user: clusters.group.user.get().cloned().flatten(),
        is_open_to_anybody: false,
        is_primary_needed: assessment.primary.accepts_writes()
            && !checkpoint.checked_scope()?.is_whole(),
        can_rejoin: has_users
            && checkpoint.scope.include.is_empty()
            && checkpoint.scope.rewrite.is_empty(),
        source_option: source_option(checkpoint),
        is_primary_checked: assessment.primary.writability().is_known(),
        is_primary_fenced,
        on_open: None,
        application_endpoint: None,
        tokens_hang: false,
        standby_revision: about.revision,
        clients: opened.clients,
        repeated_puts: RepeatedPuts {
            leased_keys: promoting.attached().keys as u64,
            merged_keys: record.rewritten_keys,
            differences: promoting.key_differences(),
        },
        told_up_to: record.watches_cancelled_up_to().filter(|_| !promoting.keeps_history()),
        are_moved_keys_equal: assessment.moves_stopped_keys,
        is_planned: checkpoint.frozen.is_some(),
        lost_keys: Vec::new(),
        lost_locks: lost_locks(promoting.lost_locks()),
        ownership_warnings: Vec::new(),
        client_warnings: Vec::new(),
        clients_left_behind: None,
        are_keys_checked: opened.are_keys_checked,
        seconds_without_writes: None,
        steps: Vec::new(),
    })
}

/// With `--force`, the primary may have accepted more writes since it was queried.
fn missing_at_least(
    clusters: &Clusters,
    assessment: &Assessment,
    checkpoint: &Checkpoint,
) -> Option<u64> {
    let missing = assessment.missing_after(checkpoint);
    if assessment.moves_stopped_keys {
        return missing;
    }
    missing.filter(|missing| *missing > 0 || !clusters.force).max(backlog(checkpoint))
}

fn source_option(checkpoint: &Checkpoint) -> Option<(&'static str, String)> {
    match checkpoint.source.traits().option_value {
        Some(source) => Some(("source", source.to_owned())),
        None => Some(("advertise-peer-url", checkpoint.holder.as_ref()?.url.clone())),
    }
}

fn describe_alarm((member, alarm): &(MemberId, AlarmType)) -> String {
    format!("{alarm:?} on member {member}")
}
