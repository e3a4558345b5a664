//! Notices a primary that was restored from a backup, even if its keys look unchanged. IO.
//!
//! Each revision takes an entry of the log, so the lead of the raft index over the revision never
//! falls. A restore begins the log anew and keeps the revision, or bumps it.
//!
//! Behind a load balancer each request may reach another member, and one that lags has a short log,
//! too. So an index counts as too low only against a linearizable read of the same member.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_client::StatusResponse;

use super::mirror::index_lead;
use super::primary::member_of;
use super::{Interruption, WatchedPrimary};
use crate::client::Failure;
use crate::etcd::ids::Revision;
use crate::ledger::checkpoint::Checkpoint;

/// A member of 3.3 raises its index after its revision, so one short log proves nothing.
const SHORT_LOOKS: u32 = 3;
const LOOKS_MAX: u32 = 8;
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
        let (mut read_from, mut short_looks) = (BTreeMap::new(), 0);
        for look in 0..LOOKS_MAX {
            // One more read each time, so that a round robin cannot keep reads and status apart.
            let mut latest = Revision(0);
            for _ in 0..=look {
                let (member, revision) = self.head_with_member().await?;
                read_from.insert(member, revision);
                latest = revision;
            }
            // The index is read between two revisions, which bound the lead from both sides.
            let (status, after) = (self.status().await?, self.head().await?);
            let Some(status) = status.filter(|status| status.raft_index() > 0) else {
                return Ok(());
            };
            let index = status.raft_index().cast_signed();
            let before = read_from.get(&member_of(status.header()));
            if Some(index - before.unwrap_or(&latest).0) >= known {
                self.progress.send_modify(|progress| {
                    progress.index_lead = progress.index_lead.max(Some(index - after.0))
                });
                return Ok(());
            }
            if before.is_some() {
                short_looks += 1;
                if short_looks == SHORT_LOOKS {
                    let why = "its raft log is too short for its revision";
                    return Err(Interruption::NewHistory(why.to_owned()));
                }
                // Old revisions would hide a short log behind the writes during the pause.
                read_from.clear();
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        Err(Interruption::Lost(
            "its history cannot be verified: reads and status requests reach different members"
                .to_owned(),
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
