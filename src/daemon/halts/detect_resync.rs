//! Detects that an operator has run `resync` for a halted stream. An instance that replicates
//! notices that when a write fails. IO.

use std::time::Duration;

use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_replica::find_checkpoint;
use tokio::time::sleep;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Returns once the stored checkpoint requests a resync. If the halt has interrupted a resync, only
/// a new request counts, because the instance would otherwise halt and restart without end.
pub(crate) async fn wait(standby: &ClusterConfig, stream: &str, was_resyncing: bool) {
    let client = standby.open_without_retries();
    let mut first_writer = None;
    loop {
        match find_checkpoint(client.cluster(), stream).await {
            Ok(Some(stored)) => {
                let is_rewritten = *first_writer.get_or_insert(stored.writer) != stored.writer;
                if requests_resync(&stored) && (is_rewritten || !was_resyncing) {
                    return;
                }
            }
            Ok(None) => {}
            Err(failure) => {
                tracing::debug!(%failure, "cannot determine whether a resync was requested");
                client.cluster().switch_endpoint();
            }
        }
        sleep(CHECK_EVERY).await;
    }
}

fn requests_resync(checkpoint: &Checkpoint) -> bool {
    checkpoint.resync || checkpoint.is_by_content()
}
