//! Refuses a switchover from a cluster that is itself a standby. Neither cluster is changed.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_status::Upstream;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;

/// A freeze would stop only the standby in the middle of the chain.
pub(super) async fn refuse_chain(
    clusters: &Clusters,
    assessment: &Assessment,
    primary: &Cluster,
) -> Result<(), Fatal> {
    let scope = assessment.checkpoint.checked_scope()?;
    let own_stream = clusters.standby.topology().is_pair().then_some(clusters.stream.as_str());
    let found = Upstream::find(primary, &scope, own_stream)
        .await
        .map_err(|failure| primary.fatal("read the streams of", &failure))?;
    let Some(upstream) = found else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        upstream.describe(),
        ", which would stay writable after this switchover (split brain)",
        hint = "switch that stream over first, and then this one",
        hint = upstream.removal_hint()
    ]
    .with_id("primary-is-standby"))
}
