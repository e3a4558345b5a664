//! Detects a promotion, or the loss of access to the standby, while the instance writes nothing. An
//! instance that writes notices both when a write fails. IO.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::standby::{EtcdStandby, Standby as _};
use etcd_syncer_replica::{ContactError, check_not_promoted};
use etcd_syncer_status::{InstanceFacts, Phase};
use tokio::time::sleep;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Returns once the standby of an idle instance has been promoted, or refuses the instance.
pub(crate) async fn wait(config: &ClusterConfig, stream: &str, facts: &InstanceFacts) -> Fatal {
    let mut standby = config.open_without_retries();
    loop {
        sleep(CHECK_EVERY).await;
        let is_idle = matches!(
            *facts.phase.borrow(),
            Phase::Joining(_) | Phase::Halted(_) | Phase::Installing(Some(_))
        );
        let is_in_doubt = is_idle || facts.checks.borrow().standby.access_error.is_some();
        // A primary that counts this member as a voter still needs its acknowledgements.
        if !is_in_doubt || facts.learner.borrow().is_voter {
            continue;
        }
        match check_access(config, stream, &mut standby).await {
            Ok(()) => {}
            Err(why @ ContactError::Promoted(_)) => return Fatal::new(Cause::Promoted, why),
            Err(why @ ContactError::Refused(_)) => return Fatal::new(Cause::AccessLost, why),
            Err(error) => {
                tracing::debug!(%error, "cannot determine whether the standby was promoted");
                standby.try_another_endpoint();
            }
        }
    }
}

/// Reads the stream's record. Reports a refusal as a promotion if a promotion has caused it.
pub(crate) async fn check_access(
    config: &ClusterConfig,
    stream: &str,
    standby: &mut EtcdStandby,
) -> Result<(), ContactError> {
    let found = check_not_promoted(standby, stream).await;
    if let Err(ContactError::Refused(_)) = found
        && let promoted @ Err(ContactError::Promoted(_)) =
            check_as_promoted_user(config, stream).await
    {
        return promoted;
    }
    found
}

/// A promotion removes the stream's user, and creates another one with the same password.
pub(crate) async fn check_as_promoted_user(
    standby: &ClusterConfig,
    stream: &str,
) -> Result<(), ContactError> {
    check_not_promoted(&mut standby.as_promoted_user().open(), stream).await
}
