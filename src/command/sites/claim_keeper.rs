//! Restores the role records of a new primary in which a client has deleted all keys. Without them,
//! the old primary would be unguarded. IO.
//!
//! The records come from the cluster's own history, so an instance that starts later finds them
//! too, and an emptied cluster gets none. They keep their time, so every later choice still wins.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_roles::{End, RoleClaim, SiteState, Survey};

use super::choice::Choice;
use super::record_history::{claim_at, last_revision_with};
use super::surveyor::Surveyor;

/// Follows the records of one site.
pub struct ClaimKeeper {
    end: End,
    /// The latest reading that left nothing to restore.
    settled: Option<SiteState>,
}

impl ClaimKeeper {
    pub fn new(end: End) -> Self {
        Self { end, settled: None }
    }

    /// Restores the site's claim if it was deleted, and then reads `survey` again. A deletion by
    /// `remove` is left alone.
    pub async fn restore(&mut self, surveyor: &Surveyor, survey: &mut Survey) -> Result<(), Fatal> {
        let (Some(&state), Some(cluster)) = (survey.state(self.end), surveyor.client(self.end))
        else {
            return Ok(());
        };
        let deleted = self.find_deleted(cluster, survey, &state).await?;
        let Some(claim) = deleted.filter(|claim| !survey.supersedes(self.end, *claim)) else {
            self.settled = Some(state);
            return Ok(());
        };
        let choice = Choice {
            survey,
            chosen: self.end,
            time: claim.chosen_at,
            policy: claim.policy,
            // The promotion's ledger was deleted too.
            keeps_promotion: false,
        };
        choice.write(cluster).await?;
        tracing::warn!(
            site = survey[self.end].name,
            "restored the role records that a client deleted: check the site's data before a rejoin"
        );
        *survey = surveyor.read().await;
        Ok(())
    }

    async fn find_deleted(
        &self,
        cluster: &Cluster,
        survey: &Survey,
        state: &SiteState,
    ) -> Result<Option<RoleClaim>, Failure> {
        let known = self.settled.map_or(1, |settled| settled.revision);
        if !survey.may_have_lost_claim(self.end) || state.revision <= known {
            return Ok(None);
        }
        if cluster.has_lease(LeaseSignal::Removing.lease(&survey.stream)).await? {
            return Ok(None);
        }
        let site_key = reserved::site_key(&survey.stream);
        let revision = last_revision_with(cluster, &site_key, known, state.revision).await?;
        match claim_at(cluster, &survey.stream, &survey[self.end].name, revision).await {
            // The revision is compacted.
            Err(Failure::AlreadyDone(_)) => {
                Ok(self.settled.and_then(|settled| settled.claim_inherited_by(state)))
            }
            claim => claim,
        }
    }
}
