//! Determines the revisions that clients have seen on the primary, and refuses a move that cannot
//! raise the standby above them.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_replica::standby::Standby as _;
use etcd_syncer_replica::{Reach, SeenRevisions, padding_time};

use super::open_standby::OutgoingPrimary;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::client_impact::ClientImpact;
use crate::report::promotion::ArchiveEnd;

pub(crate) struct FailoverImpact {
    pub(crate) clients: ClientImpact,
    /// The padding up to the last revision that is known, including the archive's later writes.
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
    let mut seen = outgoing_primary(clusters, assessment, checkpoint).seen;
    seen.known = seen.known.max(archive.map_or(0, |end| end.revision.0));
    let is_exact = checkpoint.is_aligned()
        && checkpoint.merged().is_none()
        && assessment.backlog().is_none()
        && assessment.missing().unwrap_or(0) == 0
        && archive.is_none()
        && clusters.recovery.data_dirs.is_empty();
    let reach = require_reach(seen, current)?;
    let clients = match reach {
        Reach::Whole if is_exact => ClientImpact::Beyond,
        Reach::Whole => ClientImpact::Ahead,
        Reach::PartOfMargin | Reach::Skipped | Reach::TooFar => ClientImpact::Below,
    };
    let missing_revisions = if reach == Reach::Skipped { 0 } else { seen.known - current };
    Ok(FailoverImpact { clients, missing_revisions })
}

/// Fails if a cluster at revision `current` would open below a revision that running clients know.
pub(crate) fn require_reach(seen: SeenRevisions, current: i64) -> Result<Reach, Fatal> {
    let reach = seen.reach_from(current);
    if reach != Reach::TooFar {
        return Ok(reach);
    }
    let known = seen.known;
    let time = padding_time(known - current);
    Err(fatal![
        Cause::Failed,
        "clients have seen revision {known}, but the new primary is at {current}, and raising it \
         would take {time}. Their watches would miss changes, and stale comparisons could succeed",
        hint = "stop all clients, pass --clients-stopped, and start them after the move"
    ]
    .with_id("revision-out-of-reach"))
}

/// The revisions of a primary whose last one is, or will be, known to be `revision`.
pub(crate) fn seen_up_to(clusters: &Clusters, revision: i64) -> SeenRevisions {
    let are_clients_stopped = clusters.handover.are_clients_stopped;
    let keeps_history = clusters.sharing.keeps_history;
    SeenRevisions { are_clients_stopped, keeps_history, ..SeenRevisions::up_to(revision) }
}

pub(crate) fn outgoing_primary(
    clusters: &Clusters,
    assessment: &Assessment,
    checkpoint: &Checkpoint,
) -> OutgoingPrimary {
    let revision = checkpoint.revision.0;
    let is_frozen = checkpoint.frozen.is_some();
    let mut seen = seen_up_to(clusters, revision);
    // If the standby has replicated the freeze, no client has seen a later revision. Otherwise the
    // primary may have accepted writes after its last known revision, so add a margin.
    if !is_frozen {
        let lost_contact = assessment.lost_contact;
        let received = revision.saturating_add_unsigned(checkpoint.backlog);
        let reported = assessment.primary.revision().unwrap_or_default();
        seen.known = received.max(reported).max(lost_contact.primary_revision);
        seen.margin = lost_contact.unseen_revisions(clusters.margins);
    }
    OutgoingPrimary {
        seen,
        needs_exact_keys: false,
        can_resume: is_frozen && assessment.primary.has_quorum() && !clusters.recovery.accepts_loss,
    }
}
