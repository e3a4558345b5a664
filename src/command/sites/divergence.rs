//! Stores the proof that a standby's primary has lost data. The proof is lost when that primary's
//! clients have written beyond the standby's position. IO.

use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_replica::resync::{self, ResyncError};
use etcd_syncer_roles::{End, SiteState, Survey};

/// `standby` is the site at `end`. Returns true if its checkpoint was marked now.
pub async fn record_divergence(
    survey: &Survey,
    end: End,
    standby: &ClusterConfig,
) -> Result<bool, ResyncError> {
    let (Some(state), Some(primary)) = (survey.state(end), survey.state(end.other())) else {
        return Ok(false);
    };
    let unmarked = SiteState { has_diverged: false, ..*state };
    if !state.has_diverged || !unmarked.is_ahead_of(primary) {
        return Ok(false);
    }
    let is_disproved = |stored: &Checkpoint| {
        !stored.resync
            && stored.time == state.written_at
            && stored.revision.0 == state.replicated.revision
    };
    let mut standby = standby.open_without_retries();
    standby.cluster().find_reachable_endpoint().await?;
    resync::mark_diverged_if(&mut standby, &survey.stream, is_disproved).await
}
