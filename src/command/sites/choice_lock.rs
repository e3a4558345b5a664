//! Keeps `rejoin` from overwriting a site while `promote --as-is` makes that site the primary. IO.
//!
//! The two commands write their records to different clusters, so no transaction can order them.
//! The lock is a lease in the other site, because a frozen site grants none.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::LeaseSignal;

use crate::stream::held_lease_signals::HeldLeaseSignals;

/// The lock of a killed command expires within this time.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Fails with [`Cause::ConcurrentMove`] if another command keeps the lock.
pub async fn lock_choice(cluster: &Cluster, stream: &str) -> Result<HeldLeaseSignals, Fatal> {
    match HeldLeaseSignals::acquire(cluster, stream, LeaseSignal::Choosing, &[], WAIT_MAX).await {
        Err(Failure::AlreadyDone(_)) => Err(fatal![
            Cause::ConcurrentMove,
            "another command is changing the roles",
            hint = "wait for it, or stop it"
        ]),
        held => held.map_err(|failure| cluster.fatal("lock the roles in", &failure)),
    }
}
