//! Renews leases in the standby for clients that have not moved yet: during a promotion, and
//! afterwards for `switch --hold`.

use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;

use super::clusters::Clusters;
use crate::exit::{Exit, Fatal};
use crate::replica::{LeaseKeeper, LedgerParts, state_at};

/// The delay between two attempts to reach the standby.
const RETRY_EVERY: Duration = Duration::from_millis(100);

/// Renews leases in the background until the handle is dropped.
pub(super) fn renew_in_background(
    clusters: &Clusters,
    kept: &LeaseKeeper,
) -> AbortOnDropHandle<()> {
    let (options, kept) = (clusters.clone(), kept.clone());
    AbortOnDropHandle::new(tokio::spawn(async move { renew(&options, &kept).await }))
}

async fn renew(clusters: &Clusters, kept: &LeaseKeeper) {
    loop {
        // Log in again on each attempt, because a promotion replaces etcd-syncer's user.
        let failure = match clusters.connect_standby().await {
            Ok((_, mut standby, _)) => kept.keep_alive(&mut standby).await,
            Err(failure) => failure,
        };
        tracing::debug!(%failure, "cannot renew the leases, retrying");
        tokio::time::sleep(RETRY_EVERY).await;
    }
}

/// Renews the primary's leases in the promoted cluster for `time`, which also delays the expiry of
/// leases whose clients are gone. Returns the number of leases that still exist.
pub async fn hold_leases(clusters: &Clusters, time: Duration) -> Result<usize, Fatal> {
    let until = Instant::now() + time;
    let (mut standby, _) = clusters.standby().await?;
    let Some((record, _)) = clusters.promotion(&mut standby).await? else {
        return Err(Fatal::new(Exit::Failed, "there is no promotion any more"));
    };
    let (stream, held) = (&clusters.stream, &record.checkpoint);
    let state = state_at(&mut standby, stream, held, LedgerParts::Leases).await?;
    let kept = LeaseKeeper::default();
    kept.adopt(state.leases().map(|(id, lease)| (id, lease.ttl())));
    let _renewing = renew_in_background(clusters, &kept);
    while kept.count() > 0 && Instant::now() < until {
        tokio::time::sleep(RETRY_EVERY).await;
    }
    Ok(kept.count())
}
