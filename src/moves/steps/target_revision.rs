//! How far a promotion raises the standby's revision, so that it is beyond any that clients have
//! seen on the primary.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_replica::standby::Standby as _;
use etcd_syncer_replica::{PADDING_MAX, RAISED_MAX};

use super::open_standby::OutgoingPrimary;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::client_impact::ClientImpact;
use crate::report::promotion::ArchiveEnd;

pub(crate) struct FailoverImpact {
    pub(crate) clients: ClientImpact,
    /// The padding that an aligned standby owes, including that for the archive's later writes.
    pub(crate) missing_revisions: i64,
}

/// The impact of a failover on clients. Whether locks are lost is not known yet if entries remain
/// to be written, because they may be merged.
pub(crate) async fn failover_impact(
    clusters: &Clusters,
    assessment: &Assessment,
    archive: Option<ArchiveEnd>,
) -> Result<FailoverImpact, Fatal> {
    let checkpoint = &assessment.checkpoint;
    let current = clusters.standby().await?.about().await?.revision;
    let recovered = archive.map_or(0, |end| (end.revision.0 - checkpoint.revision.0).max(0));
    let mut missing_revisions = 0;
    // Recovered writes hardly raise the revision of a standby that is not aligned.
    let mut from = current - recovered;
    if checkpoint.is_aligned() {
        missing_revisions = checkpoint.revision.0 + recovered - current;
        from = checkpoint.revision.0;
    }
    let is_exact = checkpoint.is_aligned()
        && checkpoint.merged().is_none()
        && assessment.backlog().is_none()
        && assessment.missing().unwrap_or(0) == 0
        && archive.is_none()
        && clusters.recovery.data_dirs.is_empty();
    let clients = match outgoing_primary(clusters, assessment, checkpoint).seen_revision - from {
        PADDING_MAX.. => ClientImpact::Below,
        _ if missing_revisions > RAISED_MAX => ClientImpact::Below,
        _ if is_exact => ClientImpact::Beyond,
        _ => ClientImpact::Ahead,
    };
    Ok(FailoverImpact { clients, missing_revisions })
}

pub(crate) fn outgoing_primary(
    clusters: &Clusters,
    assessment: &Assessment,
    checkpoint: &Checkpoint,
) -> OutgoingPrimary {
    let revision = checkpoint.revision.0;
    let is_frozen = checkpoint.frozen.is_some();
    let received = revision + i64::from(u32::try_from(checkpoint.backlog).unwrap_or(u32::MAX));
    let last_known = assessment.primary.revision().unwrap_or_default().max(received);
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
