//! How far a promotion raises the standby's revision and raft index, so that they are beyond any
//! that clients have seen on the primary.

use super::open_standby::OutgoingPrimary;
use crate::command::switchover::context::assessment::Assessment;
use crate::command::switchover::context::clusters::Clusters;
use crate::command::switchover::report::client_impact::ClientImpact;
use crate::command::switchover::report::step_timings::{Outcome, Steps};
use crate::etcd::ids::RaftIndex;
use crate::exit::Fatal;
use crate::ledger::checkpoint::Checkpoint;
use crate::replica::PADDING_MAX;
use crate::standby::Standby as _;

/// The most entries that are written to raise the raft index in a failover: about five seconds.
const FAILOVER_ENTRIES_MAX: u64 = 50_000;
/// The same in a switchover, whose clients do not wait meanwhile.
pub(crate) const SWITCHOVER_ENTRIES_MAX: u64 = 500_000;

const RAISE_FAILED: &str = "raft-index-raise-failed";

/// Reports the outcome of [`raise_index`]. A failure does not stop the move, so it is a warning.
pub(crate) fn report_raise(steps: &mut Steps<'_>, (id, text): Outcome) {
    match id {
        RAISE_FAILED => steps.warning(id, text),
        _ => steps.detail(id, text),
    }
}

/// The raise of the raft index that a promotion still owes. A client with a password login only
/// waits until the index reaches that of its token, so the index can be raised after the opening.
pub(crate) struct IndexRaise<'a> {
    clusters: &'a Clusters,
    /// `None` once it is done.
    index: Option<RaftIndex>,
    is_planned: bool,
}

impl<'a> IndexRaise<'a> {
    pub(crate) fn new(clusters: &'a Clusters, assessment: &Assessment, last: &Checkpoint) -> Self {
        Self {
            clusters,
            index: Some(last_index(assessment, last)),
            is_planned: last.frozen.is_some(),
        }
    }

    /// The caller holds the group's turn. A switchover has raised the index before the freeze, and
    /// owes only what clients have written since.
    pub(crate) async fn raise_before_opening(&mut self, steps: &mut Steps<'_>) {
        if let Some(index) = self.index.take_if(|_| !self.is_planned) {
            let raised = raise_index(self.clusters, index, FAILOVER_ENTRIES_MAX).await;
            report_raise(steps, raised);
        }
    }

    pub(crate) async fn raise(self) -> Option<Outcome> {
        let most = match self.is_planned {
            true => SWITCHOVER_ENTRIES_MAX,
            false => FAILOVER_ENTRIES_MAX,
        };
        let (index, _turn) = (self.index?, self.clusters.group.turn().await);
        Some(raise_index(self.clusters, index, most).await)
    }
}

/// Raises the standby's raft index beyond the primary's, if that takes at most `most` entries. An
/// etcd simple token contains the raft index of its login, and a member blocks requests with that
/// token until it has reached that index.
pub(crate) async fn raise_index(clusters: &Clusters, index: RaftIndex, most: u64) -> Outcome {
    let to = RaftIndex(index.0 + u64::from(clusters.margins.entries));
    let raising = async {
        let (mut standby, _) = clusters.standby().await?;
        standby.raise_index(to, most).await
    };
    match Box::pin(raising).await {
        Ok(now) if now >= to => (
            "raft-index-raised",
            format!("the standby's raft index is {now}, beyond the primary's"),
        ),
        Ok(now) => (
            "raft-index-not-raised",
            format!("left the standby's raft index at {now}, far below the primary's"),
        ),
        Err(error) => (
            RAISE_FAILED,
            format!("could not raise the standby's raft index: {error}"),
        ),
    }
}

/// The worst-case impact of a failover on clients. The actual impact is not known yet, because a
/// backlog may still be merged.
pub(crate) async fn failover_impact(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<ClientImpact, Fatal> {
    let checkpoint = &assessment.checkpoint;
    let from = match checkpoint.is_aligned() {
        true => checkpoint.revision.0,
        false => clusters.standby().await?.0.about().await?.revision,
    };
    let is_exact = checkpoint.is_aligned()
        && checkpoint.merged().is_none()
        && assessment.backlog().is_none()
        && assessment.missing().unwrap_or(0) == 0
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
    let (revision, is_frozen) = (checkpoint.revision.0, checkpoint.frozen.is_some());
    let received = revision + i64::from(u32::try_from(checkpoint.backlog).unwrap_or(u32::MAX));
    let seen = assessment
        .primary
        .revision()
        .unwrap_or_default()
        .max(received);
    OutgoingPrimary {
        seen_revision: match is_frozen {
            true => revision,
            false => seen + i64::from(clusters.margins.unseen_revisions),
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
    let least = checkpoint.index.0.max(checkpoint.revision.0.unsigned_abs());
    assessment.primary.index().unwrap_or(after(least))
}
