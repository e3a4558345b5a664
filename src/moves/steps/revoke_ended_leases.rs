//! Revokes, before the freeze, the leases that a switchover has granted in the standby and that
//! have ended on the primary since. Each revoke commits etcd's backend, so clients would otherwise
//! wait for them.
//!
//! No key is attached yet, so these revokes delete nothing and create no revision.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_replica::LeaseKeeper;

use super::pacer::Pacer;
use crate::context::clusters::Clusters;

const ROUNDS_MAX: usize = 3;
/// Fewer leases are left to the pause, because as many may end before the freeze anyway.
const LEASES_MIN: usize = 100;
/// Limits the revokes after each check of the checkpoint, also for a pacer without a limit.
const SLICE_MAX: usize = 1_000;

/// Returns the number of revoked leases.
pub(super) async fn revoke_ended_leases(
    clusters: &Clusters,
    keeper: &LeaseKeeper,
    pacer: &mut Pacer<'_>,
) -> Result<usize, Fatal> {
    let mut standby = clusters.standby().await?;
    let mut revoked = 0;
    let mut previous = usize::MAX;
    for _ in 0..ROUNDS_MAX {
        let mut ended = {
            let recorded = clusters.recorded(&mut standby).await?;
            // Another stream's clients may use the same lease ID.
            if !recorded.checkpoint.checked_scope()?.is_whole() {
                break;
            }
            keeper.ended(|lease| recorded.state.lease(lease).is_some())
        };
        if !(LEASES_MIN..previous).contains(&ended.len()) {
            break;
        }
        previous = ended.len();
        revoked += ended.len();
        while !ended.is_empty() {
            let slice = pacer.slice().min(SLICE_MAX);
            let part = ended.split_off(ended.len().saturating_sub(slice));
            // A revoke has no guard. This read fails once another command has begun a promotion.
            clusters.checkpoint(&mut standby).await?;
            pacer.run(keeper.revoke_part(&mut standby, &part)).await?;
        }
    }
    Ok(revoked)
}
