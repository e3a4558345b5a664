//! Suspends the guard of the old primary, for `rejoin`.
//!
//! The old primary must be unfrozen before it can get a checkpoint. The guard is only suspended for
//! that time, by signals that expire: if the command dies, the guard freezes the old primary again.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_command::stream::held_lease_signals::HeldLeaseSignals;
use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::LeaseSignal;

use super::records::ClusterPair;

/// Until the signals are released, no instance and no other rejoin changes the old primary's
/// alarms. `replaced` is its id at the promotion. Only the step's deadline limits the wait.
pub(super) async fn suspend(
    both: &ClusterPair,
    replaced: ClusterId,
) -> Result<HeldLeaseSignals, Failure> {
    let name = replaced.to_string();
    let others = [LeaseSignal::Rejoining];
    HeldLeaseSignals::acquire(&both.new, &name, LeaseSignal::Freezing, &others, Duration::MAX).await
}
