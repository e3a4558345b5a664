//! Keeps leases alive in the standby for clients that come later. IO.

use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;

use super::clusters::Clusters;
use crate::exit::{Exit, Fatal};
use crate::replica::{Kept, Wanted, state_at};

/// Between two attempts to reach the standby.
const RETRY_EVERY: Duration = Duration::from_millis(100);

/// Renews leases in the background until the handle is dropped.
pub(super) fn keep_leases(clusters: &Clusters, kept: &Kept) -> AbortOnDropHandle<()> {
    let (options, kept) = (clusters.clone(), kept.clone());
    AbortOnDropHandle::new(tokio::spawn(async move { renew(&options, &kept).await }))
}

async fn renew(clusters: &Clusters, kept: &Kept) {
    loop {
        // A promotion replaces the user that we log in as.
        let failure = match clusters.let_in().await {
            Ok((_, mut standby, _)) => kept.keep_alive(&mut standby).await,
            Err(failure) => failure,
        };
        tracing::debug!(%failure, "cannot renew the leases, retrying");
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

/// Renews the leases that the primary had, in the cluster that took its place, for so long.
/// Those of clients that are gone end later by that. How many are left.
pub async fn hold_leases(clusters: &Clusters, time: Duration) -> Result<usize, Fatal> {
    let until = Instant::now() + time;
    let (mut standby, _) = clusters.standby().await?;
    let Some((record, _)) = clusters.promotion(&mut standby).await? else {
        return Err(Fatal::new(Exit::Failed, "there is no promotion any more"));
    };
    let (stream, held) = (&clusters.stream, &record.checkpoint);
    let state = state_at(&mut standby, stream, held, Wanted::Leases).await?;
    let kept = Kept::default();
    kept.adopt(state.leases().map(|(id, lease)| (id, lease.ttl())));
    let _renewing = keep_leases(clusters, &kept);
    while kept.count() > 0 && Instant::now() < until {
        tokio::time::sleep(RETRY_EVERY).await;
    }
    Ok(kept.count())
}
