//! How far a promotion raises the standby's revision and raft index, so that they are beyond any
//! that clients have seen on the primary.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_replica::PADDING_MAX;
use etcd_syncer_replica::standby::Standby as _;

use super::open_standby::OutgoingPrimary;
use super::pacer::Pacer;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::client_impact::ClientImpact;
use crate::report::promotion::ArchiveEnd;
use crate::report::step_timings::Outcome;

/// The most entries that are written to raise the raft index in a failover: about five seconds.
const FAILOVER_ENTRIES_MAX: u64 = 50_000;
/// The same in a switchover, whose clients do not wait meanwhile.
pub(crate) const SWITCHOVER_ENTRIES_MAX: u64 = 500_000;

/// Raises the raft index beyond that of the primary, whose last replicated state is `last`. A
/// switchover has done most of this before the freeze. The caller holds the group's turn.
pub(crate) async fn raise_index_beyond(
    clusters: &Clusters,
    assessment: &Assessment,
    last: &Checkpoint,
) -> Outcome {
    let entries_max = match last.frozen {
        Some(_) => SWITCHOVER_ENTRIES_MAX,
        None => FAILOVER_ENTRIES_MAX,
    };
    raise_index(
        clusters,
        last_index(assessment, last),
        entries_max,
        &mut Pacer::unlimited(),
    )
    .await
}

/// Raises the standby's raft index beyond the primary's, unless that takes more than
/// `entries_max` entries. An etcd simple token contains the raft index of its login, and a member
/// blocks requests with that token until it has reached that index.
pub(crate) async fn raise_index(
    clusters: &Clusters,
    index: RaftIndex,
    entries_max: u64,
    pacer: &mut Pacer<'_>,
) -> Outcome {
    let target = RaftIndex(index.0 + u64::from(clusters.margins.entries));
    let raising = async {
        let mut standby = clusters.standby().await?;
        let mut reached = standby.cluster().index().await?;
        while (1..=entries_max).contains(&target.0.saturating_sub(reached.0)) {
            let next = RaftIndex(reached.0.saturating_add(pacer.slice() as u64)).min(target);
            reached = pacer.run(standby.raise_index(next, entries_max)).await?;
            if reached < next {
                break;
            }
        }
        Ok::<_, Fatal>(reached)
    };
    match raising.await {
        Ok(reached) if reached >= target => Outcome::detail(
            "raft-index-raised",
            format!("the standby's raft index is {reached}, beyond the primary's"),
        ),
        Ok(reached) => Outcome::detail(
            "raft-index-not-raised",
            format!("left the standby's raft index at {reached}, far below the primary's"),
        ),
        // A failure does not stop the move.
        Err(error) => Outcome::warning(
            "raft-index-raise-failed",
            message!["could not raise the standby's raft index: ", error],
        ),
    }
}

/// The impact of a failover on clients. Whether locks are lost is not known yet if entries remain
/// to be written, because they may be merged.
pub(crate) async fn failover_impact(
    clusters: &Clusters,
    assessment: &Assessment,
    archive: Option<ArchiveEnd>,
) -> Result<ClientImpact, Fatal> {
    let checkpoint = &assessment.checkpoint;
    let from = if checkpoint.is_aligned() {
        checkpoint.revision.0
    } else {
        // Recovered writes hardly raise the revision of such a standby.
        let recovered = archive.map_or(0, |end| (end.revision.0 - checkpoint.revision.0).max(0));
        clusters.standby().await?.about().await?.revision - recovered
    };
    let is_exact = checkpoint.is_aligned()
        && checkpoint.merged().is_none()
        && assessment.backlog().is_none()
        && assessment.missing().unwrap_or(0) == 0
        && archive.is_none()
        && clusters.recovery.data_dirs.is_empty();
    Ok(
        match outgoing_primary(clusters, assessment, checkpoint).seen_revision - from {
            PADDING_MAX.. => ClientImpact::Below,
            _ if is_exact => ClientImpact::Beyond,
            _ => ClientImpact::Ahead,
        },
    )
}

pub(crate) fn outgoing_primary(
    clusters: &Clusters,
    assessment: &Assessment,
    checkpoint: &Checkpoint,
) -> OutgoingPrimary {
    let revision = checkpoint.revision.0;
    let is_frozen = checkpoint.frozen.is_some();
    let received = revision + i64::from(u32::try_from(checkpoint.backlog).unwrap_or(u32::MAX));
    let last_known = assessment
        .primary
        .revision()
        .unwrap_or_default()
        .max(received);
    OutgoingPrimary {
        // If the standby has replicated the freeze, no client has seen a later revision. Otherwise
        // the primary may have accepted writes after its last known revision, so add a margin.
        seen_revision: if is_frozen {
            revision
        } else {
            last_known + i64::from(assessment.lost_contact.unseen_revisions(clusters.margins))
        },
        can_resume: is_frozen && assessment.primary.has_quorum() && !clusters.recovery.accepts_loss,
    }
}

/// An estimate of the primary's last raft index.
fn last_index(assessment: &Assessment, checkpoint: &Checkpoint) -> RaftIndex {
    let after = |index: u64| RaftIndex(index.saturating_add(checkpoint.backlog));
    if checkpoint.source.traits().has_raft_index {
        return after(checkpoint.index.0);
    }
    // The index of a watch source skips entries, but each revision took at least one entry.
    let lower_bound = checkpoint.index.0.max(checkpoint.revision.0.unsigned_abs());
    assessment.primary.index().unwrap_or(after(lower_bound))
}
