//! Notices a primary that was restored from a backup, even if its keys look unchanged. IO.
//!
//! Each revision takes an entry of the log, so the lead of the raft index over the revision never
//! falls. A restore begins the log anew and keeps the revision, or bumps it.

use std::time::Duration;

use etcd_client::StatusResponse;

use super::mirror::index_lead;
use super::{Interruption, WatchedPrimary};
use crate::client::Failure;
use crate::ledger::checkpoint::Checkpoint;

/// Behind a proxy, a member that lags may answer.
const LOOKS: u32 = 3;
const LOOK_EVERY: Duration = Duration::from_millis(300);

impl WatchedPrimary {
    /// From now on the primary is held to the history of this checkpoint.
    pub fn expect_history_of(&self, checkpoint: &Checkpoint) {
        self.progress
            .send_modify(|progress| progress.index_lead = index_lead(checkpoint));
    }

    /// Fails if the lead has fallen, and notes the present one otherwise.
    pub async fn check_history(&self) -> Result<(), Interruption> {
        let known = self.progress.borrow().index_lead;
        for _ in 0..LOOKS {
            // The index was read between the two revisions, which bound the lead from both sides.
            let (before, status, after) =
                (self.head().await?, self.status().await?, self.head().await?);
            let Some(index) = status
                .map(|status| status.raft_index().cast_signed())
                .filter(|index| *index > 0)
            else {
                return Ok(());
            };
            if Some(index - before.0) >= known {
                self.progress.send_modify(|progress| {
                    progress.index_lead = progress.index_lead.max(Some(index - after.0))
                });
                return Ok(());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Err(Interruption::NewHistory(
            "its raft log is too short for its revision".to_owned(),
        ))
    }

    /// None if it is refused, as a managed service may.
    pub(super) async fn status(&self) -> Result<Option<StatusResponse>, Failure> {
        let asked = self
            .cluster
            .call(|to| async move { to.client.maintenance_client().status().await });
        match Box::pin(asked).await {
            Err(Failure::Refused(_)) => Ok(None),
            status => status.map(Some),
        }
    }
}
