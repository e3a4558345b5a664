//! Recognises a stream that `switch --all-streams` has selected only because its primary has the
//! same cluster id as another.

use etcd_syncer_base::exit::{Fatal, fatal};
use etcd_syncer_command::old_primary::identity_and_leases::is_old_primary;
use etcd_syncer_model::ledger::HistorySample;

use super::clusters::Clusters;

/// Adds the cause to the error of a failed check, if the stream seems to have another primary.
pub(super) async fn explain(clusters: &Clusters, error: Fatal) -> Fatal {
    match lacks_replicated_keys(clusters).await {
        Ok(true) => {}
        Ok(false) => return error,
        Err(why) => {
            tracing::debug!(%why, "cannot compare the stream's keys with the primary's");
            return error;
        }
    }
    fatal![
        error.cause,
        "its keys are not in the cluster at --primary-endpoints, so it probably replicates another \
         cluster with the same cluster ID: ",
        error,
        hint = "in that case, ignore the other hints, and switch each stream with --stream and its \
                own primary",
        hint = "clusters from one template need different values of --initial-cluster-token"
    ]
    .with_id("shared-cluster-id")
}

async fn lacks_replicated_keys(clusters: &Clusters) -> Result<bool, Fatal> {
    let mut standby = clusters.standby().await?;
    let recorded = clusters.recorded(&mut standby).await?;
    let sample = HistorySample::of(&recorded.state);
    if sample.0.is_empty() {
        return Ok(false);
    }
    let primary = clusters.connect_primary().await?;
    Ok(!is_old_primary(&primary, &sample, &recorded.checkpoint).await?)
}
