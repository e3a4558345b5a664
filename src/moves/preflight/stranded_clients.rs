//! Finds what would strand the clients after the opening: a hook or a route that cannot move them,
//! tokens that hang, leases that expire, members whose clients cannot be counted, or a new primary
//! from which no move could lead back. A failover only warns.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::arguments::hook_syntax;
use etcd_syncer_command::old_primary::client_activity::ClientActivity;
use etcd_syncer_command::probes::application_endpoint::RouteProbe;
use etcd_syncer_command::probes::proxy_leases::find_blocked_renewals;
use etcd_syncer_command::probes::standby_version::find_unsupported_version;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;
use crate::step_order_and_deadlines::MoveKind;
use crate::steps::raise_index::IndexGoal;

/// A hook that cannot run stops only a new switchover, whose clients are still being served.
pub(crate) async fn check_hook(
    clusters: &Clusters,
    is_new: bool,
    kind: MoveKind,
) -> Result<Option<Caveat>, Fatal> {
    let Some(hook) = &clusters.handover.on_open else {
        return Ok(None);
    };
    let checking = async {
        hook_syntax::check_hook(hook).await?;
        hook_syntax::check_program(hook).await
    };
    match checking.await {
        Ok(()) => Ok(None),
        Err(error) if is_new && kind == MoveKind::Switchover => {
            Err(error.with_hint("correct the command, or disable it with --on-open="))
        }
        Err(error) => {
            let text = message![error, hint = "move the clients manually after the promotion"];
            Ok(Some(Caveat::new("hook", text)))
        }
    }
}

/// A version from which the learner cannot replicate stops only a switchover.
pub(crate) async fn check_version(
    clusters: &Clusters,
    assessment: &Assessment,
    kind: MoveKind,
) -> Result<Option<Caveat>, Fatal> {
    if !assessment.checkpoint.source.traits().has_raft_index {
        return Ok(None);
    }
    match find_unsupported_version(&clusters.serving_standby_members()).await {
        Some(found) if kind == MoveKind::Switchover && !clusters.handover.forces_switchover => {
            let error = Fatal::new(Cause::Failed, found);
            Err(error.with_hint("to switch over without a way back, pass --force"))
        }
        found => Ok(found.map(|text| Caveat::new("version", text))),
    }
}

/// A switchover reports the clients that stay behind, so it needs the metrics that count them.
pub(crate) async fn require_countable(clusters: &Clusters) -> Result<(), Fatal> {
    let handover = &clusters.handover;
    let is_needed = !handover.forces_switchover && !handover.are_clients_stopped;
    let Some(primary) = clusters.primary.as_ref().filter(|_| is_needed) else {
        return Ok(());
    };
    let activity = ClientActivity::read(&primary.members()).await;
    let Some(why) = activity.blind_spot(&activity) else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        "clients that stay on the primary would keep old values unnoticed: {why}",
        hint = "let the primary's endpoints lead to the client port of every running member",
        hint = "or pass --force, and close the clients' connections to the old primary yourself"
    ]
    .with_id("clients-unknown"))
}

pub(crate) async fn check_renewals(
    clusters: &Clusters,
    kind: MoveKind,
) -> Result<Option<Caveat>, Fatal> {
    match find_blocked_renewals(&clusters.serving_standby_members()).await {
        Some(found) if kind == MoveKind::Switchover => Err(Fatal::new(Cause::Failed, found)),
        found => Ok(found.map(|text| Caveat::new("locks", text))),
    }
}

/// Before a failover, the route is expected to lead nowhere, and clients are waiting.
pub(crate) async fn check_route(
    clusters: &Clusters,
    assessment: &Assessment,
    kind: MoveKind,
) -> Option<Caveat> {
    let url = &clusters.handover.application_endpoint.as_ref()?.url;
    if kind == MoveKind::Failover || !assessment.primary.accepts_writes() {
        return None;
    }
    let both = clusters.primary.iter().chain([&clusters.standby]);
    let text = match RouteProbe::new(url, both).reached().await {
        Ok(reached) if reached == assessment.checkpoint.primary => return None,
        Ok(reached) => message!["{url} leads to cluster {reached}, which is not the primary"],
        Err(why) => message!["{url} leads to no cluster even before the switchover: ", why],
    };
    Some(Caveat::new("route", text))
}

/// Returns true if clients with passwords would hang, and adds the warning.
pub(crate) async fn check_tokens(
    clusters: &Clusters,
    goal: IndexGoal,
    caveats: &mut Vec<Caveat>,
) -> bool {
    let found = goal.forecast(clusters).await;
    let text = match &found {
        Ok(None) => return false,
        Ok(Some(why)) => why.clone(),
        Err(error) => message!["cannot tell whether clients with a password would hang: ", error],
    };
    caveats.push(Caveat::new("tokens", text));
    found.is_ok()
}
