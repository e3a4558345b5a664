//! Gives a read-only standby its write permissions. A switchover has the instance do that before
//! the freeze, because many roles take seconds. Otherwise the command does it after the fence.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Command;
use etcd_syncer_command::stream::held_lease_signals::HeldLeaseSignals;
use etcd_syncer_model::pipeline::plan::auth::WriteAccess;
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, auth_revision};
use etcd_syncer_replica::{LeaseSignal, access_changes};
use tokio::time::{Instant, sleep};

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;

const POLL_EVERY: Duration = Duration::from_millis(250);
/// An instance reads the signal twice a second, and then all users and roles.
const PROGRESS_WITHIN: Duration = Duration::from_secs(30);

/// A standby whose roles have been seen with their write permissions.
pub(crate) struct EarlyGrant {
    /// Read before the roles. `None` if the standby does not reveal it.
    auth_revision: Option<u64>,
    /// The instance withholds the permissions again once this ends.
    _signal: Option<HeldLeaseSignals>,
}

impl EarlyGrant {
    /// `None` for a standby that others use, which is never read-only.
    pub(crate) async fn request(clusters: &Clusters) -> Result<Option<Self>, Fatal> {
        let mut standby = clusters.standby().await?;
        if !has_replicated_roles(clusters, &mut standby).await? {
            return Ok(None);
        }
        let mut signal = None;
        let mut fewest = (usize::MAX, Instant::now());
        loop {
            let auth_revision = auth_revision(standby.cluster()).await?;
            let left = access_changes(&mut standby, WriteAccess::Granted).await?.len();
            // The last grants may have arrived during a reading, and outdated its auth revision.
            if left == 0 && (signal.is_none() || fewest.0 == 0) {
                return Ok(Some(Self { auth_revision, _signal: signal }));
            }
            if signal.is_none() {
                let raising = HeldLeaseSignals::raise(
                    standby.cluster(),
                    &clusters.stream,
                    LeaseSignal::Writable,
                );
                signal = Some(raising.await?);
            }
            if left < fewest.0 {
                fewest = (left, Instant::now());
            } else if fewest.1.elapsed() > PROGRESS_WITHIN {
                return Err(fatal![
                    Cause::Failed,
                    "no instance grants the standby's roles their write permissions",
                    hint = "see ",
                    Command::syncer("status")
                ]);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Ends the request. True if no user or role has changed since.
    pub(crate) async fn confirm(self, standby: &EtcdStandby) -> Result<bool, Fatal> {
        let now = auth_revision(standby.cluster()).await?;
        Ok(now.is_some() && now == self.auth_revision)
    }
}

/// Fails if the command's login could fence the standby, but not grant the permissions.
pub(crate) async fn check_may_grant(
    clusters: &Clusters,
    assessment: &Assessment,
    standby: &mut EtcdStandby,
) -> Result<(), Fatal> {
    let is_whole = assessment.checkpoint.checked_scope()?.is_whole();
    let is_denied = is_whole
        && clusters.standby.session.has_user()
        && standby.roles().await.is_err_and(|failure| failure.is_permission_denied());
    if is_denied && has_replicated_roles(clusters, standby).await? {
        return Err(fatal![
            Cause::StandbyRefuses,
            "--standby-user may not manage roles, so the standby would stay read-only",
            hint = "log in as the user of the instances, or as another one with role root"
        ]);
    }
    Ok(())
}

async fn has_replicated_roles(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<bool, Fatal> {
    let recorded = clusters.recorded(standby).await?;
    Ok(recorded.checkpoint.checked_scope()?.is_whole() && recorded.state.auth().is_used())
}
