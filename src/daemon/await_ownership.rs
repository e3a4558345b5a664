//! Waits for an operator's decision about the keys of a shared stream whose owner is unknown after
//! a move, and keeps their count in the status current. IO.

use std::time::Duration;

use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::OwnershipRecord;
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_replica::standby::shared::KeySample;
use etcd_syncer_replica::{StoredOwnership, unclaimed_keys};
use etcd_syncer_source::Context;
use tokio::time::{Instant, sleep};

const READ_EVERY: Duration = Duration::from_secs(1);
const COUNT_EVERY: Duration = Duration::from_secs(30);

/// Returns once there is a decision, or no such key is left. The next claim acts on that.
pub(super) async fn until_decided(standby: &ClusterConfig, context: &Context) {
    let mut undecided = context.facts().replica.other_writers.undecided.subscribe();
    // The instance keeps the sender alive.
    drop(undecided.wait_for(Option::is_some).await);
    let cluster = standby.cluster(Role::STANDBY, Duration::ZERO);
    let mut counted_at = Instant::now();
    loop {
        sleep(READ_EVERY).await;
        match is_decided(&cluster, context, &mut counted_at).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(failure) => {
                tracing::debug!(%failure, "cannot read the ownership record, retrying");
                cluster.switch_endpoint();
            }
        }
    }
}

async fn is_decided(
    cluster: &Cluster,
    context: &Context,
    counted_at: &mut Instant,
) -> Result<bool, Failure> {
    let options = &context.config.replica;
    let stored = StoredOwnership::read(cluster, &options.stream).await?;
    let Some(OwnershipRecord::Undecided { until }) = stored.map(|stored| stored.record) else {
        return Ok(true);
    };
    if counted_at.elapsed() < COUNT_EVERY {
        return Ok(false);
    }
    let unknown = unclaimed_keys(cluster, &options.stream, &options.scope, until).await?;
    *counted_at = Instant::now();
    if unknown.is_empty() {
        return Ok(true);
    }
    let keys = KeySample::of(unknown.iter().map(|found| &found.key));
    let undecided = &context.facts().replica.other_writers.undecided;
    undecided.send_replace(Some(keys));
    Ok(false)
}
