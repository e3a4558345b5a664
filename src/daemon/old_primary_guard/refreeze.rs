//! Detects split brain: polls the old primary, and freezes it if it accepts writes again and the
//! guard policy allows that. IO.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Context;
use super::exit_condition::OldPrimaryFinding;
use crate::client::{Cluster, Role, parse_alarm};
use crate::command::freeze_alarms::{nospace_lifts_corrupt, write_blocking_members};
use crate::command::old_primary;
use crate::config::ClusterConfig;
use crate::etcd::ids::ClusterId;
use crate::exit::{Cause, Fatal};
use crate::ledger::HistorySample;
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline::freeze::{self, GuardPolicy};
use crate::pipeline::reserved;
use crate::replica::{Signal, read_guard_policy};
use crate::standby::EtcdStandby;
use crate::status::OldPrimaryState;

/// Writes that the old primary acknowledges within this time are lost.
const POLL_TO_FREEZE: Duration = Duration::from_millis(200);
/// For an old primary that is only monitored or could not be frozen, and for a cluster in its
/// place.
const POLL_TO_ALERT: Duration = Duration::from_secs(1);

/// The old primary's members, each with its own connection.
pub(super) struct OldPrimaryMembers {
    all: Vec<Cluster>,
    /// Index of the member that responded to the last probe and has a leader, and its revision.
    reachable: watch::Sender<Option<(usize, i64)>>,
}

/// The response of a member that has a leader.
struct Probe {
    member: usize,
    is_frozen: bool,
    can_thaw: bool,
    revision: i64,
}

impl OldPrimaryMembers {
    pub(super) fn new(primary: &ClusterConfig) -> Self {
        let cluster = primary.cluster(Role::PRIMARY.with_name("old primary"), Duration::ZERO);
        let members = primary.endpoints.iter().map(|url| cluster.member(url));
        Self {
            all: members.collect(),
            reachable: watch::Sender::new(None),
        }
    }

    pub(super) fn reachable(&self) -> Option<&Cluster> {
        self.all.get((*self.reachable.borrow())?.0)
    }

    pub(super) fn revision(&self) -> Option<i64> {
        Some((*self.reachable.borrow())?.1)
    }

    /// Returns the first response from a member that has a leader, or the last error.
    async fn probe(&self, old: ClusterId) -> Result<Probe, String> {
        let probes = self.all.iter().enumerate();
        let probes = probes.map(|(number, member)| Box::pin(probe(number, member, old)));
        let found = future::select_ok(probes).await.map(|(probe, _)| probe);
        let member = found.as_ref().ok().map(|it| (it.member, it.revision));
        self.reachable.send_replace(member);
        found
    }
}

async fn probe(number: usize, member: &Cluster, old: ClusterId) -> Result<Probe, String> {
    let status = member.status().await.map_err(|error| error.to_string())?;
    let endpoint = member.endpoint();
    // A DNS name or a load balancer may point to the new primary by now.
    let header = status.header().filter(|it| it.cluster_id() == old.0);
    let header = header.ok_or_else(|| format!("{endpoint} belongs to another cluster"))?;
    if status.leader() == 0 {
        return Err(format!("{endpoint} has no leader"));
    }
    let alarms: Vec<_> = status
        .errors()
        .iter()
        .filter_map(|it| parse_alarm(it))
        .collect();
    let can_thaw = nospace_lifts_corrupt(status.version());
    Ok(Probe {
        member: number,
        is_frozen: !write_blocking_members(&alarms, can_thaw).is_empty(),
        can_thaw,
        revision: header.revision(),
    })
}

pub(super) async fn guard(context: &Context<'_>, members: &OldPrimaryMembers) -> Infallible {
    let mut new = EtcdStandby::new(context.new_cluster());
    let sample = loop {
        match old_primary::read_sample(&mut new, context.stream).await {
            Ok(sample) => break sample,
            Err(failure) => tracing::warn!(%failure, "cannot guard the old primary, retrying"),
        }
        new.cluster().switch_endpoint();
        tokio::time::sleep(POLL_TO_ALERT).await;
    };
    loop {
        let (finding, mut detail) = Box::pin(examine(context, members, &sample)).await;
        report(context, finding, detail.clone());
        let freezes = context.duties.borrow().policy == Some(GuardPolicy::Freeze);
        let mut pause = if freezes && finding != OldPrimaryFinding::Reused {
            POLL_TO_FREEZE
        } else {
            POLL_TO_ALERT
        };
        if let (OldPrimaryFinding::Writable, true, Some(old)) =
            (finding, freezes, members.reachable())
            && let Err(error) = Box::pin(freeze_again(context, &mut new, old)).await
        {
            new.cluster().switch_endpoint();
            detail = Some(error.to_string());
            pause = POLL_TO_ALERT;
        }
        context.page.send_modify(|page| {
            if finding == OldPrimaryFinding::Writable && detail.is_some() && page.detail.is_none() {
                tracing::error!(error = detail, "cannot freeze the old primary, retrying");
            }
            page.detail = detail;
        });
        tokio::time::sleep(pause).await;
    }
}

/// Returns the state of the old primary, with the reason if it is unreachable.
async fn examine(
    context: &Context<'_>,
    members: &OldPrimaryMembers,
    sample: &HistorySample,
) -> (OldPrimaryFinding, Option<String>) {
    let unreachable = |why| {
        let since = Instant::now();
        (OldPrimaryFinding::Unreachable { since }, Some(why))
    };
    let probe = match members.probe(context.last.primary).await {
        Ok(probe) => probe,
        Err(why) => return unreachable(why),
    };
    let (can_thaw, Some(old)) = (probe.can_thaw, members.reachable()) else {
        return unreachable("no member responds".to_owned());
    };
    if probe.is_frozen {
        return (OldPrimaryFinding::Frozen { can_thaw }, None);
    }
    match old.is_old_primary(sample, context.last).await {
        Ok(true) if !is_standby(context, old).await => {}
        Ok(_) => return (OldPrimaryFinding::Reused, None),
        Err(failure) => return unreachable(failure.reason().to_owned()),
    }
    // The status may come from a lagging member, so confirm with the alarm list. That request goes
    // through the raft log, so it is not repeated on every poll.
    let was_writable = context.duties.borrow().finding() == OldPrimaryFinding::Writable;
    if !was_writable
        && old
            .alarms()
            .await
            .is_ok_and(|it| !write_blocking_members(&it, can_thaw).is_empty())
    {
        return (OldPrimaryFinding::Frozen { can_thaw }, None);
    }
    (OldPrimaryFinding::Writable, None)
}

/// Also false if the checkpoint is unreadable: a user without that permission cannot freeze the
/// cluster either.
async fn is_standby(context: &Context<'_>, old: &Cluster) -> bool {
    let stored = old.read(&reserved::checkpoint_key(context.stream)).await;
    let checkpoint = stored
        .ok()
        .flatten()
        .map(|it| Checkpoint::decode(&it.value));
    checkpoint.is_some_and(|it| it.is_ok_and(|it| it.primary == context.new_id))
}

fn report(context: &Context<'_>, finding: OldPrimaryFinding, detail: Option<String>) {
    context.duties.send_modify(|duties| duties.record(finding));
    let state = match finding {
        OldPrimaryFinding::Pending => OldPrimaryState::Unknown,
        OldPrimaryFinding::Unreachable { .. } => OldPrimaryState::Unreachable,
        OldPrimaryFinding::Frozen { .. } => OldPrimaryState::Frozen,
        OldPrimaryFinding::Writable => OldPrimaryState::Writable,
        OldPrimaryFinding::Reused => OldPrimaryState::Released,
    };
    context.page.send_modify(|page| {
        if page.old_primary == state {
            return;
        }
        match state {
            OldPrimaryState::Writable => {
                tracing::error!("split brain: the old primary accepts writes");
            }
            OldPrimaryState::Unknown
            | OldPrimaryState::Unreachable
            | OldPrimaryState::Frozen
            | OldPrimaryState::Released => {
                tracing::info!(reason = detail, "the old primary is {}", state.name());
            }
        }
        (page.old_primary, page.detail) = (state, detail);
    });
}

/// Freezes the old primary, unless the guard policy is gone or another instance is freezing it.
async fn freeze_again(
    context: &Context<'_>,
    new: &mut EtcdStandby,
    old: &Cluster,
) -> Result<(), Fatal> {
    // Read the policy after seeing the thaw: `switch --back` deletes the key before it thaws.
    let policy = read_guard_policy(new, context.stream).await?;
    // Up to etcd 3.5, two interleaved freezes can leave both alarms raised and deletes allowed.
    // The signal is named after the old primary, which several streams may guard.
    let name = context.last.primary.to_string();
    if policy != Some(GuardPolicy::Freeze) || !Signal::Freezing.claim(new, &name).await? {
        return Ok(());
    }
    let member = freeze::member(context.new_id, context.stream, fastrand::u16(..));
    let frozen = old.freeze_again(member).await;
    // A load balancer in front of the old primary may have redirected the connection to the new
    // primary meanwhile.
    if new.cluster().half_frozen_by().await?.contains(&member) {
        new.cluster().thaw(&[member]).await?;
        let message = format!("{} now points to the new primary", old.endpoint());
        return Err(Fatal::new(Cause::ClusterMismatch, message));
    }
    if frozen.is_ok() {
        context.page.send_modify(|page| page.freezes += 1);
        tracing::warn!(
            "froze the old primary: any write to it since the promotion is not replicated"
        );
    }
    Signal::Freezing.lower(new, &name).await?;
    frozen
}
