//! Frees the standby's memory after a large snapshot installation. IO.
//!
//! A member keeps its latest raft entries in memory, whatever their size. After a first copy these
//! hold the whole database, until as many later entries have replaced them.

use std::convert::Infallible;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_status::InstanceFacts;

/// A smaller installation is not worth the entries that a flush writes.
const INSTALLED_BYTES_MIN: u64 = 64 << 20;

pub(super) async fn after_each_installation(
    standby: &ClusterConfig,
    facts: &InstanceFacts,
) -> Infallible {
    let mut install = facts.replica.install.subscribe();
    let mut flushed = None;
    // The instance keeps the sender alive.
    while install.changed().await.is_ok() {
        let progress = install.borrow_and_update().clone();
        let large = progress.filter(|progress| progress.tally.value_bytes >= INSTALLED_BYTES_MIN);
        let finished = large.and_then(|progress| progress.finished);
        if finished > flushed {
            flushed = finished;
            if let Err(error) = flush(standby).await {
                tracing::warn!(
                    %error,
                    "the standby keeps the snapshot in memory until later writes"
                );
            }
        }
    }
    std::future::pending().await
}

/// Uses the client API, and leaves the peer port to the replica.
async fn flush(standby: &ClusterConfig) -> Result<(), Fatal> {
    let cluster = standby.connect(Role::STANDBY).await?;
    EtcdStandby::new(cluster).flush_log().await?;
    tracing::info!(
        event = "standby-log-flushed",
        "wrote entries without an effect, so that the standby drops the snapshot from its memory"
    );
    Ok(())
}
