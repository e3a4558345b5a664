//! Prevents split brain: `promote` calls this to refuse a failover while there is evidence that the
//! primary accepts writes.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::{EtcdStandby, Leases as _};
use etcd_syncer_status::Writability;
use tokio::time::Instant;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::context::streams::PRIMARY_WRITABLE;

const POLL_EVERY: Duration = Duration::from_millis(50);
/// Added to the signal's TTL: etcd revokes an expired lease within half a second, and a leader that
/// has lost its quorum keeps sending heartbeats for up to two election timeouts.
const MARGIN: Duration = Duration::from_secs(2);

/// Fails if a member accepts writes or cannot be checked, or if a running instance stays in contact
/// with a leader.
pub(crate) async fn check_primary_is_lost(
    clusters: &Clusters,
    assessment: &Assessment,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    if clusters.force {
        return Ok(());
    }
    let primary = &assessment.primary;
    match primary.writability() {
        Writability::Writable if assessment.has_other_history() => return Err(other_history()),
        Writability::Writable if is_behind(clusters, assessment).await? => {
            return Err(other_history());
        }
        Writability::Writable if assessment.moves_stopped_keys => return Ok(()),
        Writability::Writable if clusters.may_leave_other_keys(&assessment.checkpoint) => {
            let hint = "to move only this stream's keys, stop their clients, and pass \
                        --clients-stopped";
            return Err(writable().with_hint(hint));
        }
        Writability::Writable => return Err(writable()),
        Writability::UNVERIFIABLE => return Err(unverifiable(primary)),
        // The leader of a frozen primary still sends heartbeats.
        Writability::FROZEN => return Ok(()),
        Writability::Unable(_) | Writability::Unknown(_) => {}
    }
    if !has_leader_contact(standby, &clusters.stream).await? {
        return Ok(());
    }
    let endpoints = if primary.members.is_empty() {
        ""
    } else {
        ", although no member with a quorum responds at --primary-endpoints (are those URLs \
         outdated?)"
    };
    Err(with_alternatives(message![
        "the primary accepts writes: a running etcd-syncer is in contact with its \
         leader{endpoints}. Clients would write to both clusters (split brain)"
    ]))
}

/// Detects an emptied primary that no instance has noticed. A member's status may merely lag, so a
/// linearizable read confirms it.
async fn is_behind(clusters: &Clusters, assessment: &Assessment) -> Result<bool, Fatal> {
    let replicated = assessment.checkpoint.revision.0;
    Ok(assessment.primary.revision() < Some(replicated)
        && clusters.connect_primary().await?.revision().await? < replicated)
}

fn writable() -> Fatal {
    with_alternatives(message![
        "the primary accepts writes, so clients would write to both clusters (split brain)"
    ])
}

/// The error for a writable primary that the standby cannot follow, which rules out a switchover.
fn other_history() -> Fatal {
    fatal![
        Cause::Failed,
        "the primary accepts writes, so clients would write to both clusters (split brain). It has \
         a different history than the standby, as if it was emptied or restored from a backup",
        hint = "to continue with the standby's data, stop the primary's members, or pass --force. \
                The writes of the primary's new history are then lost"
    ]
    .with_id("history-diverged")
}

/// The error for a primary that is healthy, with what the operator can do instead.
fn with_alternatives(evidence: Message) -> Fatal {
    fatal![
        Cause::Failed,
        evidence,
        hint = "for a planned switchover, use ",
        Command::syncer("switch"),
        hint = "for a failover, stop the primary's members, or pass --force and lose all later \
                writes to the primary"
    ]
    .with_id(PRIMARY_WRITABLE)
}

/// The error for a primary that is running, and whose state cannot be determined.
pub(super) fn unverifiable(primary: &PrimaryStatus) -> Fatal {
    let message = message![
        "the primary is running and may accept writes (split brain), but cannot be checked: ",
        primary.problems(),
        hint = "correct the --primary-* options or stop the primary's members, and run this \
                command again",
        hint = "or pass --force and lose all later writes to the primary"
    ];
    // Scripts know a rejected connection by the second identifier, whatever its cause.
    let id =
        if primary.has_response() { "primary-unverifiable" } else { "primary-certificate-error" };
    Fatal::new(Cause::Failed, message).with_id(id)
}

/// True if the leader-contact signal outlives its TTL, which means that an instance renewed it.
async fn has_leader_contact(standby: &mut EtcdStandby, stream: &str) -> Result<bool, Fatal> {
    let started = Instant::now();
    let lease = LeaseSignal::LeaderContact.lease(stream);
    while let Some(Some(signal)) = standby.query_leases(&[lease]).await?.pop() {
        if started.elapsed() > Duration::from_secs(signal.ttl.unsigned_abs()) + MARGIN {
            return Ok(true);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_healthy_primary_is_first_offered_a_switchover() {
        let hints = Vec::from_iter(writable().message.hints());
        assert!(hints[0].commands().eq([&Command::syncer("switch")]));
        assert!(hints[1].contains("--force"));
    }
}
