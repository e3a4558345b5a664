//! Runs the TTL checks from the replication loop, and commits their corrections to the ledger.

use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin};
use etcd_syncer_model::pipeline::resolve::Change;
use etcd_syncer_net::client::MemberClients;
use tokio_util::sync::CancellationToken;

use crate::standby::{Auth, Leases, Standby};
use crate::{FollowEnd, Replica};

impl<S: Standby + Auth + Leases> Replica<S> {
    /// False while unwritten entries could undo a correction, or while the primary is frozen and
    /// the checkpoint must not change.
    pub(crate) fn can_correct_ttls(&self) -> bool {
        self.pipeline.is_fully_batched() && self.checkpoint.frozen.is_none()
    }

    /// Queries the primary if a lease's TTL is unverified, and corrects the ledger.
    pub(crate) async fn check_ttls(
        &mut self,
        primary: Option<&MemberClients>,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        // Only TTLs from the raft log need verification.
        if !self.checkpoint.source.traits().has_requested_ttls {
            self.ttl_checks.clear();
        }
        let Some(primary) = primary else {
            return Ok(());
        };
        if !self.can_correct_ttls() {
            return Ok(());
        }
        self.ttl_checks.query_if_due(primary, self.pipeline.state()).await;
        let state = self.pipeline.state_mut();
        let ttls = self.ttl_checks.apply_mismatch(state);
        if !ttls.is_empty() {
            let update =
                Update::new(UpdateOrigin::Correction, state.position(), Change::granting(ttls));
            self.commit_or_stop(vec![self.batch([update])], stop).await?;
        }
        Ok(())
    }
}
