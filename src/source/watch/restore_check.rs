//! Detects that the primary was restored from a backup, even if its keys look unchanged. The watch
//! source checks this before each watch, copy and poll. IO.
//!
//! Each revision uses a raft entry, so the raft index minus the revision (the "lead") never
//! decreases. A restore restarts the log, and keeps or bumps the revision.
//!
//! Behind a load balancer each request may reach a different member, and a lagging member has a
//! short log too. An index therefore counts as too low only when compared with a linearizable read
//! from the same member.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_net::client::{Failure, MemberStatus, Responder};

use super::mirror::index_lead;
use super::{Interruption, WatchedPrimary};

/// etcd 3.3 updates its index after its revision, so a single low index proves nothing.
const SHORT_LOG_CONFIRMATIONS: u32 = 3;
const ATTEMPTS_MAX: u32 = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

impl WatchedPrimary {
    /// Makes later checks compare the primary with the history of this checkpoint.
    pub fn expect_history_of(&self, checkpoint: &Checkpoint) {
        self.progress.send_modify(|progress| progress.index_lead = index_lead(checkpoint));
    }

    /// Fails if the lead has decreased; otherwise records the current lead.
    pub async fn check_history(&self) -> Result<(), Interruption> {
        let known = self.progress.borrow().index_lead;
        let mut read_from = BTreeMap::new();
        let mut short_logs = 0;
        for attempt in 0..ATTEMPTS_MAX {
            // Add one read per attempt, so that a round-robin balancer cannot always send the reads
            // and the status request to different members.
            let mut latest = 0;
            for _ in 0..=attempt {
                let Responder { member, revision, .. } = self.head_with_member().await?;
                read_from.insert(member, revision);
                latest = revision;
            }
            // The index is read between two revisions, which give an upper and a lower bound of the
            // lead.
            let status = self.status().await?;
            let after = self.head().await?;
            let Some(status) = status.filter(|status| status.committed.0 > 0) else {
                return Ok(());
            };
            let index = status.committed.0.cast_signed();
            let before = read_from.get(&status.member);
            if Some(index - before.unwrap_or(&latest)) >= known {
                self.progress.send_modify(|progress| {
                    progress.index_lead = progress.index_lead.max(Some(index - after.0))
                });
                return Ok(());
            }
            if before.is_some() {
                short_logs += 1;
                if short_logs == SHORT_LOG_CONFIRMATIONS {
                    let why = message!["the primary's raft log is too short for its revision"]
                        .with_id("history-log-too-short");
                    return Err(Interruption::NewHistory(why));
                }
                // Writes during the pause raise the index, which would hide a short log if compared
                // with the old revisions.
                read_from.clear();
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        Err(Interruption::Unreachable(
            "cannot verify the primary's history: reads and status requests reach different \
             members"
                .into(),
        ))
    }

    /// Returns `None` if the request is denied, as a managed service may do.
    pub(super) async fn status(&self) -> Result<Option<MemberStatus>, Failure> {
        match self.cluster.try_status().await {
            Err(Failure::Refused(_)) => Ok(None),
            status => status.map(Some),
        }
    }
}
