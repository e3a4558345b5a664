//! Suspends and ends the guard of the old primary, for `switch --back`.
//!
//! The old primary must be unfrozen before it can get a checkpoint. The guard is only suspended for
//! that time, by signals that expire: if the command dies, the guard freezes the old primary again.

use std::time::Duration;

use etcd_client::{Txn, TxnOp};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_command::held_lease_signals::HeldLeaseSignals;
use etcd_syncer_model::ledger::checkpoint::StreamRecord;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::standby::shared::stream_names;
use etcd_syncer_replica::{LeaseSignal, read_record};

use super::records::ClusterPair;

/// Until the signals are released, no instance and no other failback changes the old primary's
/// alarms. `replaced` is its id at the promotion. Only the step's deadline limits the wait.
pub(super) async fn suspend(
    both: &ClusterPair,
    replaced: ClusterId,
) -> Result<HeldLeaseSignals, Failure> {
    let name = replaced.to_string();
    let others = [LeaseSignal::Rejoining];
    HeldLeaseSignals::acquire(&both.new, &name, LeaseSignal::Freezing, &others, Duration::MAX).await
}

/// Deletes the guard key of every stream that was promoted from the old primary: a freeze by any of
/// them would stop the replication into it.
pub(super) async fn delete_policies(
    both: &mut ClusterPair,
    replaced: ClusterId,
) -> Result<(), Failure> {
    for stream in stream_names(&both.new).await? {
        let stored = read_record(&mut both.new_keys, &stream).await?;
        if let Some(stored) = stored
            && let Ok(StreamRecord::Promoted(promotion)) = stored.record
            && promotion.checkpoint.primary == replaced
        {
            let delete = TxnOp::delete(reserved::guard_key(&stream), None);
            both.new.txn(&Txn::new().and_then([delete])).await?;
        }
    }
    Ok(())
}
