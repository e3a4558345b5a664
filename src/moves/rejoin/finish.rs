//! The last step of `rejoin`, after the learner was added: lets the instances replicate.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::sites::release_guard;
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_roles::{End, Roles};
use tokio::time::{Instant, sleep};

use super::options::RejoinOptions;
use super::report::RejoinReport;

/// An instance reads the roles, takes the lock, and joins the primary within this time.
const STARTS_WITHIN: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(200);

impl RejoinOptions {
    pub async fn finish(&self, report: &RejoinReport) -> Result<(), Fatal> {
        if let Some(time) = report.claimed_at {
            let survey = self.survey().await;
            let has_standby = matches!(
                survey.roles(),
                Roles::Rejoining(End::Source) | Roles::Protected(End::Source)
            );
            survey.require(has_standby, "end the guard")?;
            let primary = self.primary.connect(Role::PRIMARY).await?;
            release_guard(&primary, &self.stream, time)
                .await
                .map_err(|failure| primary.fatal("end the guard in", &failure))?;
        }
        let survey = self.survey().await;
        survey.require(
            survey.roles() == Roles::Protected(End::Source),
            "finish the rejoin",
        )
    }

    /// The peer URLs of the instances, as of the primary's promotion.
    pub async fn recorded_instances(&self) -> Result<Vec<String>, Fatal> {
        let primary = self.as_standby(&self.primary);
        let mut keys = primary.standby().await?;
        let record = primary.record(&mut keys).await?;
        let holder = record.and_then(|record| record.checkpoint().holder.clone());
        Ok(holder.map_or_else(Vec::new, |holder| {
            [vec![holder.url], holder.others].concat()
        }))
    }

    /// False if no instance has begun to replicate in time. One that waits for the snapshot of a
    /// resync has contact with the leader too, but writes nothing.
    pub async fn wait_for_instance(&self) -> Result<bool, Fatal> {
        let site = self.as_standby(&self.standby);
        let mut standby = site.standby().await?;
        let deadline = Instant::now() + STARTS_WITHIN;
        while !LeaseSignal::LeaderContact
            .is_raised(&mut standby, &self.stream)
            .await?
            || site.checkpoint(&mut standby).await?.resync
        {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(POLL_EVERY).await;
        }
        Ok(true)
    }
}
