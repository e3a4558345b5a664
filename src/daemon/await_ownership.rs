//! Keeps the status of the keys without an owner current, and waits until a shared stream has to
//! act on them. IO.

use std::time::Duration;

use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::OwnerlessKeys;
use etcd_syncer_source::Context;
use tokio::time::{Instant, sleep};

/// The shortest pause while an operator may decide, and otherwise.
const UNDECIDED_PAUSE_MIN: Duration = Duration::from_secs(1);
const SETTLED_PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause after a listing, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 20;

/// Returns once there is a decision, or another stream was ended. The next claim acts on that.
pub(super) async fn until_claim_is_needed(standby: &ClusterConfig, context: &Context) {
    let published = &context.facts().replica.other_writers.ownerless;
    // Only the claim of a shared stream publishes a value. The instance keeps the sender alive.
    drop(published.subscribe().wait_for(Option::is_some).await);
    let options = &context.config.replica;
    let mut standby = standby.open_without_retries();
    let mut pause = UNDECIDED_PAUSE_MIN;
    loop {
        sleep(pause).await;
        let began = Instant::now();
        match OwnerlessKeys::read(&mut standby, &options.stream, &options.scope).await {
            Ok(found) if found.needs_claim() => return,
            Ok(found) => {
                let min = if found.count() > 0 { UNDECIDED_PAUSE_MIN } else { SETTLED_PAUSE_MIN };
                pause = (began.elapsed() * PAUSE_FACTOR).clamp(min, PAUSE_MAX);
                published.send_replace(Some(found.sample()));
            }
            Err(failure) => {
                tracing::debug!(%failure, "cannot list the keys without an owner, retrying");
                standby.cluster().switch_endpoint();
            }
        }
    }
}
