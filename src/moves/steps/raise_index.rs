//! Raises the standby's raft index beyond the primary's, where clients with passwords would
//! otherwise hang. [`etcd_syncer_command::probes::login_tokens`] has the reason and the limits.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::probes::login_tokens::{
    CURE, FAILOVER_ENTRIES_MAX, SWITCHOVER_ENTRIES_MAX, TokenRisk, may_await_tokens,
    version_warning,
};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby};

use super::pacer::Pacer;
use crate::archive_recovery::recover_state::index_in_primary;
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::step_timings::Outcome;

#[derive(Clone, Copy)]
pub(crate) struct IndexGoal {
    /// An estimate of the primary's last raft index.
    pub(crate) primary: RaftIndex,
    /// True if the primary is frozen or will be, which allows a larger gap.
    pub(crate) is_planned: bool,
    /// True if the promotion will enable auth, should it still be disabled in the standby.
    pub(crate) enables_auth: bool,
}

pub(crate) struct RaisedIndex {
    pub(crate) step: Outcome,
    pub(crate) tokens_hang: bool,
}

impl IndexGoal {
    /// The goal for a primary whose last replicated state is `last`.
    pub(crate) fn after(assessment: &Assessment, last: &Checkpoint, enables_auth: bool) -> Self {
        let recorded = RaftIndex(index_in_primary(last).0.saturating_add(last.backlog));
        Self {
            primary: recorded.max(assessment.primary.index().unwrap_or_default()),
            is_planned: last.frozen.is_some(),
            enables_auth,
        }
    }

    /// Why clients with passwords would hang after the move, if they would. Changes nothing.
    pub(crate) async fn forecast(self, clusters: &Clusters) -> Result<Option<Message>, Fatal> {
        let mut standby = clusters.standby().await?;
        let index = standby.cluster().index().await?;
        let stays_too_low = index.distance_to(self.target(clusters)) > self.entries_max();
        let risk = TokenRisk::find(&clusters.serving_standby_members(), stays_too_low).await;
        let warning = match risk {
            None => return Ok(None),
            Some(TokenRisk::OutdatedVersion(lowest)) => version_warning(lowest),
            // There is no later check, so a possible hang is announced too.
            Some(TokenRisk::LowIndex | TokenRisk::LowIndexUnlessJwt) => message![
                "clients with a password would hang, because the standby's raft index is far below \
                 that in their tokens",
                hint = "to avoid that, first {CURE}"
            ],
        };
        Ok(self.has_auth(&mut standby).await?.then_some(warning))
    }

    /// A failure does not stop the move. The caller holds the group's turn.
    pub(crate) async fn raise(self, clusters: &Clusters, pacer: &mut Pacer<'_>) -> RaisedIndex {
        let reached = self.try_raise(clusters, pacer).await;
        let tokens_hang = matches!(reached, Ok(Some(reached)) if reached < self.primary);
        let step = match reached {
            Ok(None) => Outcome::detail(
                "raft-index-not-needed",
                "left the standby's raft index as it is, because no token waits for it",
            ),
            Ok(Some(reached)) if tokens_hang => Outcome::detail(
                "raft-index-not-raised",
                format!("left the standby's raft index at {reached}, far below the primary's"),
            ),
            Ok(Some(reached)) => Outcome::detail(
                "raft-index-raised",
                format!("the standby's raft index is {reached}, beyond the primary's"),
            ),
            Err(error) => Outcome::warning(
                "raft-index-raise-failed",
                message![
                    "could not raise the standby's raft index: ",
                    error,
                    hint = "restart the clients that log in with a password, if they hang"
                ],
            ),
        };
        RaisedIndex { step, tokens_hang }
    }

    /// Returns the standby's index, or `None` if that does not matter.
    async fn try_raise(
        self,
        clusters: &Clusters,
        pacer: &mut Pacer<'_>,
    ) -> Result<Option<RaftIndex>, Fatal> {
        let target = self.target(clusters);
        let entries_max = self.entries_max();
        let mut standby = clusters.standby().await?;
        let mut reached = standby.cluster().index().await?;
        if reached < target && !self.is_needed(clusters, &mut standby).await? {
            return Ok(None);
        }
        while (1..=entries_max).contains(&reached.distance_to(target)) {
            let next = RaftIndex(reached.0.saturating_add(pacer.slice() as u64)).min(target);
            reached = pacer.run(standby.raise_index(next, entries_max)).await?;
            if reached < next {
                break;
            }
        }
        Ok(Some(reached))
    }

    /// False without auth, and if the members reject a foreign token at once.
    async fn is_needed(
        self,
        clusters: &Clusters,
        standby: &mut EtcdStandby,
    ) -> Result<bool, Fatal> {
        Ok(self.has_auth(standby).await?
            && may_await_tokens(&clusters.serving_standby_members()).await)
    }

    async fn has_auth(self, standby: &mut EtcdStandby) -> Result<bool, Fatal> {
        Ok(self.enables_auth || standby.is_auth_enabled().await?)
    }

    fn target(self, clusters: &Clusters) -> RaftIndex {
        RaftIndex(self.primary.0.saturating_add(clusters.margins.entries.into()))
    }

    fn entries_max(self) -> u64 {
        if self.is_planned { SWITCHOVER_ENTRIES_MAX } else { FAILOVER_ENTRIES_MAX }
    }
}
