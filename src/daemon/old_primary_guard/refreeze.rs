//! Detects split brain: polls the old primary, and freezes it if it accepts writes again and the
//! guard policy allows that. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::old_primary::freeze_alarms::{self, frozen_by, half_frozen_by};
use etcd_syncer_command::old_primary::identity_and_leases;
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_model::pipeline::freeze::{self, GuardPolicy};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{LeaseSignal, read_guard_policy};
use etcd_syncer_roles::{End, Survey};
use etcd_syncer_status::OldPrimaryState;

use super::GuardContext;
use super::duties::OldPrimaryFinding;
use super::examine::{Examination, OldPrimaryMembers};
use super::moved_keys_monitor::MovedKeysMonitor;
use super::protect_auth::AuthProtection;

/// Writes that the old primary acknowledges within this time are lost.
const POLL_TO_FREEZE: Duration = Duration::from_millis(200);
/// For an old primary that is only monitored or could not be frozen, and for a cluster in its
/// place.
const POLL_TO_ALERT: Duration = Duration::from_secs(1);

pub(super) async fn guard(context: &GuardContext<'_>, members: &OldPrimaryMembers) -> Infallible {
    let mut new = EtcdStandby::new(context.new_cluster());
    let sample = loop {
        match identity_and_leases::read_sample(&mut new, context.stream).await {
            Ok(sample) => break sample,
            Err(failure) => tracing::warn!(%failure, "cannot guard the old primary, retrying"),
        }
        new.cluster().switch_endpoint();
        tokio::time::sleep(POLL_TO_ALERT).await;
    };
    let may_serve_others =
        !context.last.scope.has_all_keys() && !context.new_primary.topology().is_pair();
    let mut moved_keys = MovedKeysMonitor::default();
    let mut protection = AuthProtection::new(context.unchecked_auth);
    loop {
        let before = context.duties.borrow().finding;
        let rejoining = async {
            before != OldPrimaryFinding::Writable && is_rejoining(context, &mut new).await
        };
        let Some(mut examination) = members.examine(context, &sample, rejoining).await else {
            tokio::time::sleep(POLL_TO_FREEZE).await;
            continue;
        };
        let freezes = context.duties.borrow().policy == Some(GuardPolicy::Freeze);
        let has_other_keys = may_serve_others && !freezes;
        context.page.send_modify(|page| page.has_other_keys = has_other_keys);
        if examination.finding == OldPrimaryFinding::Writable
            && has_other_keys
            && let Some(old) = members.serving()
        {
            match Box::pin(moved_keys.find_change(context, &mut new, old)).await {
                Ok(None) => examination.finding = OldPrimaryFinding::ServesOtherKeys,
                Ok(change) => examination.detail = change,
                Err(error) => {
                    let why = message!["cannot compare the moved keys: ", error.message.cause()];
                    examination = Examination::unverifiable(why);
                }
            }
        }
        let finding = examination.finding;
        if finding != OldPrimaryFinding::Writable {
            protection = AuthProtection::new(context.unchecked_auth);
        }
        report(context, &examination);
        let mut detail = examination.detail;
        let is_lasting = finding == before
            && matches!(finding, OldPrimaryFinding::Reused | OldPrimaryFinding::Unverifiable);
        let mut pause = if freezes && !is_lasting { POLL_TO_FREEZE } else { POLL_TO_ALERT };
        if finding == OldPrimaryFinding::Writable
            && freezes
            && let Some(old) = members.serving()
            && let Err(error) =
                freeze_again(context, &members.surveyor, &mut new, old, &mut protection).await
        {
            new.cluster().switch_endpoint();
            detail = Some(error.message);
            pause = POLL_TO_ALERT;
        }
        context.page.send_modify(|page| {
            let has_failed = freezes && finding == OldPrimaryFinding::Writable && detail.is_some();
            if has_failed && page.detail.is_none() {
                tracing::error!(
                    error = detail.as_deref(),
                    "cannot freeze the old primary, retrying"
                );
            }
            page.detail = detail;
        });
        tokio::time::sleep(pause).await;
    }
}

/// True while `rejoin` has unfrozen the old primary, and is about to write its checkpoint.
/// If the new primary cannot be read, a writable old primary counts as a split brain.
async fn is_rejoining(context: &GuardContext<'_>, new: &mut EtcdStandby) -> bool {
    let name = context.last.primary.to_string();
    let are_records_lost = context.duties.borrow().are_records_lost;
    LeaseSignal::Rejoining.is_raised(new, &name).await == Ok(true)
        || !are_records_lost && read_guard_policy(new, context.stream).await == Ok(None)
}

fn report(context: &GuardContext<'_>, examination: &Examination) {
    context.duties.send_modify(|duties| duties.finding = examination.finding);
    let state = match examination.finding {
        OldPrimaryFinding::Pending | OldPrimaryFinding::Unverifiable => OldPrimaryState::Unknown,
        OldPrimaryFinding::Unreachable => OldPrimaryState::Unreachable,
        OldPrimaryFinding::Frozen => OldPrimaryState::Frozen,
        OldPrimaryFinding::Writable => OldPrimaryState::Writable,
        OldPrimaryFinding::ServesOtherKeys => OldPrimaryState::ServesOtherKeys,
        OldPrimaryFinding::Reused => OldPrimaryState::Released,
    };
    context.page.send_modify(|page| {
        if page.old_primary == state && page.writability == examination.writability {
            return;
        }
        let reason = examination.detail.as_deref();
        if examination.finding == OldPrimaryFinding::Writable {
            tracing::error!(reason, "split brain: the old primary accepts writes");
        } else if examination.finding == OldPrimaryFinding::Unverifiable {
            tracing::warn!(reason, "cannot check the server at the old primary's endpoints");
        } else {
            tracing::info!(reason, "the old primary is {}", state.name());
        }
        page.old_primary = state;
        page.writability = examination.writability;
        page.detail.clone_from(&examination.detail);
    });
}

/// Freezes the old primary, unless the guard policy is gone or another process changes its alarms.
async fn freeze_again(
    context: &GuardContext<'_>,
    surveyor: &Surveyor,
    new: &mut EtcdStandby,
    old: &Cluster,
    protection: &mut AuthProtection,
) -> Result<(), Fatal> {
    // Up to etcd 3.5, two interleaved freezes can leave both alarms raised and deletes allowed.
    // The signal is named after the old primary, which several streams may guard.
    let name = context.last.primary.to_string();
    match LeaseSignal::Freezing.claim(new, &name).await {
        // A full cluster grants the signal to no process.
        Ok(true) | Err(Failure::NoSpace(_)) => {}
        Ok(false) => return Ok(()),
        Err(failure) => return Err(failure.into()),
    }
    // Read the records only now: a rejoin changes them before it releases the signal.
    let survey = surveyor.read().await;
    if !survey.permits_freeze(context.default_policy) {
        LeaseSignal::Freezing.lower(new, &name).await?;
        return if survey.unprotected().is_some() && survey.source.reading.is_ok() {
            Ok(())
        } else {
            Err(Fatal::new(Cause::Failed, survey.summary()))
        };
    }
    // Another instance may have been faster. Up to etcd 3.5, freezing begins with unfreezing, to
    // which that instance would react in turn.
    if !frozen_by(&old.alarms().await?).is_empty() {
        return Ok(LeaseSignal::Freezing.lower(new, &name).await?);
    }
    if let Err(refusal) = Box::pin(protection.permit_freeze(old)).await {
        LeaseSignal::Freezing.lower(new, &name).await?;
        return Err(refusal);
    }
    let member = freeze::member(context.new_id, context.stream, fastrand::u16(..));
    let frozen = freeze_alarms::raise_again(old, member).await;
    // A load balancer in front of the old primary may have redirected the connection to the new
    // primary meanwhile.
    if half_frozen_by(&new.cluster().alarms().await?).contains(&member) {
        freeze_alarms::clear(new.cluster(), &[member]).await?;
        let message = format!("{} now points to the new primary", old.endpoint());
        return Err(Fatal::new(Cause::ClusterMismatch, message));
    }
    if was_chosen_since(&survey, &surveyor.read().await) {
        freeze_alarms::clear(old, &[member]).await?;
    } else if frozen.is_ok() {
        context.page.send_modify(|page| page.freezes += 1);
        tracing::warn!(
            "froze the old primary: any write to it since the promotion is not replicated"
        );
    }
    LeaseSignal::Freezing.lower(new, &name).await?;
    frozen
}

/// True if an operator has chosen the old primary while the freeze was on its way.
fn was_chosen_since(before: &Survey, now: &Survey) -> bool {
    let chosen_at = |survey: &Survey| survey.state(End::Source)?.chosen_at;
    chosen_at(now) > chosen_at(before)
}
