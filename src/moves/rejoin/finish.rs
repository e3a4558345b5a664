//! The last steps of `rejoin`, after the learner was added: let the instances replicate.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::sites::release_guard;
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_roles::{End, Roles};
use tokio::time::{Instant, sleep};

use super::options::RejoinOptions;

/// An instance reads the roles, takes the lock, and joins the primary within this time.
const STARTS_WITHIN: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(200);

impl RejoinOptions {
    /// Ends the primary's claim of `claimed_at`, which has kept the instances from replicating.
    pub(super) async fn release_instances(&self, claimed_at: Option<u64>) -> Result<(), Fatal> {
        if let Some(time) = claimed_at {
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
        survey.require(survey.roles() == Roles::Protected(End::Source), "finish the rejoin")
    }

    /// False if no instance has begun to replicate in time. One that waits for the snapshot of a
    /// resync has contact with the leader too, but writes nothing.
    pub(super) async fn wait_for_instance(&self) -> Result<bool, Fatal> {
        let site = self.as_standby(&self.standby);
        let mut standby = site.standby().await?;
        let deadline = Instant::now() + STARTS_WITHIN;
        while !LeaseSignal::LeaderContact.is_raised(&mut standby, &self.stream).await?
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
