//! Renews leases in the standby for clients that have not moved yet: during a promotion, and
//! afterwards for `switch --hold`.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::clusters::Clusters;
use crate::exit::{Exit, Fatal};
use crate::replica::{LeaseKeeper, LedgerParts, state_at};

/// The delay between two attempts to reach the standby.
const RETRY_EVERY: Duration = Duration::from_millis(100);

/// Renews leases in the background until the handle is dropped.
pub(super) fn renew_in_background(
    clusters: &Clusters,
    keeper: &LeaseKeeper,
) -> AbortOnDropHandle<()> {
    let (options, keeper) = (clusters.clone(), keeper.clone());
    AbortOnDropHandle::new(tokio::spawn(async move { renew(&options, &keeper).await }))
}

async fn renew(clusters: &Clusters, keeper: &LeaseKeeper) {
    loop {
        // Log in again on each attempt, because a promotion replaces etcd-syncer's user.
        let failure = match clusters.connect_standby().await {
            Ok((_, mut standby, _)) => keeper.keep_alive(&mut standby).await,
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
        return Err(Fatal::new(
            Exit::Failed,
            "the promotion record no longer exists",
        ));
    };
    let (stream, checkpoint) = (&clusters.stream, &record.checkpoint);
    let state = state_at(&mut standby, stream, checkpoint, LedgerParts::Leases).await?;
    let keeper = LeaseKeeper::default();
    keeper.adopt(state.leases().map(|(id, lease)| (id, lease.ttl())));
    let _renewing = renew_in_background(clusters, &keeper);
    while keeper.count() > 0 && Instant::now() < until {
        tokio::time::sleep(RETRY_EVERY).await;
    }
    Ok(keeper.count())
}
