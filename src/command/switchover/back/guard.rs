//! Suspends and ends the guard of the old primary, for `switch --back`.
//!
//! The old primary must be unfrozen before it can get a checkpoint. The guard is only suspended for
//! that time, by signals that expire: if the command dies, the guard freezes the old primary again.

use std::time::Duration;

use etcd_client::{Txn, TxnOp};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::records::ClusterPair;
use crate::client::Failure;
use crate::etcd::ids::ClusterId;
use crate::ledger::checkpoint::StreamRecord;
use crate::pipeline::reserved;
use crate::replica::{Signal, read_record};
use crate::standby::shared::stream_names;
use crate::standby::{EtcdStandby, Standby as _};

const SIGNALS: [Signal; 2] = [Signal::Rejoining, Signal::Freezing];
const RENEW_EVERY: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// While this exists, no instance and no other failback changes the old primary's alarms.
pub(super) struct Suspension {
    name: String,
    renewing: AbortOnDropHandle<()>,
}

impl Suspension {
    /// `replaced` is the old primary's id at the promotion.
    pub(super) async fn begin(both: &ClusterPair, replaced: ClusterId) -> Result<Self, Failure> {
        let mut new = EtcdStandby::new(both.new.another_connection());
        let name = replaced.to_string();
        while !Signal::Freezing.claim(&mut new, &name).await? {
            sleep(POLL_EVERY).await;
        }
        Signal::Rejoining.raise(&mut new, &name).await?;
        let renewing = AbortOnDropHandle::new(tokio::spawn(renew(new, name.clone())));
        Ok(Self { name, renewing })
    }

    pub(super) async fn end(self, both: &ClusterPair) {
        drop(self.renewing);
        let leases = SIGNALS.map(|signal| signal.lease(&self.name));
        if let Err(failure) = both.new.revoke(&leases).await {
            tracing::debug!(%failure, "left the suspension of the guard to expire");
        }
    }
}

async fn renew(mut new: EtcdStandby, name: String) {
    loop {
        sleep(RENEW_EVERY).await;
        for signal in SIGNALS {
            if let Err(failure) = signal.keep(&mut new, &name).await {
                tracing::debug!(%failure, "cannot keep the guard suspended, retrying");
                new.try_another_endpoint();
            }
        }
    }
}

/// Deletes the guard key of every stream that was promoted from the old primary: a freeze by any of
/// them would stop the replication into it.
pub(super) async fn delete_policies(
    both: &mut ClusterPair,
    replaced: ClusterId,
) -> Result<(), Failure> {
    for stream in stream_names(&both.new).await? {
        let record = read_record(&mut both.new_keys, &stream).await?;
        if let Some((Ok(StreamRecord::Promoted(promotion)), _)) = record
            && promotion.checkpoint.primary == replaced
        {
            let delete = TxnOp::delete(reserved::guard_key(&stream), None);
            both.new.txn(&Txn::new().and_then([delete])).await?;
        }
    }
    Ok(())
}
