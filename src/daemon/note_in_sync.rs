//! Notes when the standby was last verified to be in sync. The reported loss and the margin of a
//! failover both start from that time.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_replica::{ReplicaControl, unix_now};
use etcd_syncer_status::{Health, InstanceFacts};
use tokio::time::{Instant, sleep};

const SAMPLE_EVERY: Duration = Duration::from_millis(500);

pub(super) async fn run(facts: &InstanceFacts, replica: &ReplicaControl) -> Infallible {
    // An earlier time belongs to the other direction.
    facts.last_in_sync.send_replace(None);
    replica.in_sync_at.send_replace(None);
    loop {
        sleep(SAMPLE_EVERY).await;
        if let Some(time) = Health::of(facts, Instant::now()).current_until {
            facts.last_in_sync.send_replace(Some(time));
            let unix_time = unix_now().saturating_sub(time.elapsed().as_secs());
            replica.in_sync_at.send_replace(Some(unix_time));
        }
    }
}
