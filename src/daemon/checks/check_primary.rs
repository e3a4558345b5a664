//! Checks continuously that a failover could freeze the primary, or, for an archive alone, that the
//! archived cluster still has the clients. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_command::old_primary::freeze_alarms::frozen_by;
use etcd_syncer_command::safety::{CopyPath, Finding, SafetyCheck, Subject};
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_source::Control;
use etcd_syncer_status::{FirstHop, FormerPrimary, Risk};

use super::check_clusters::{AFTER_REFUSAL, MISSING_ROLE_EVERY, ROLE_EVERY, pause};

/// A move waits at least 5 s for the watches on a frozen cluster to end.
const CLIENTS_EVERY: Duration = Duration::from_secs(2);

pub(crate) async fn may_freeze(
    primary: Option<&ClusterConfig>,
    config: &Config,
    control: &Control,
) -> Infallible {
    let checks = &control.facts().checks;
    loop {
        let primary = primary.map(|primary| control.with_discovered(primary.clone()));
        let subject =
            Subject { primary: primary.as_ref(), ..Subject::of(CopyPath::LaterRun, config) };
        let publish = |risk| checks.send_modify(|checks| checks.set(Risk::PrimaryRole, risk));
        let wait = match subject.check(SafetyCheck::Freeze).await {
            Ok(()) => {
                publish(None);
                ROLE_EVERY
            }
            Err(Finding::Unsafe(fatal)) => {
                publish(Some(fatal.message));
                MISSING_ROLE_EVERY
            }
            // The check of the access reports these.
            Err(Finding::Unknown(_)) => match &primary {
                Some(primary) if primary.session.is_password_rejected() => AFTER_REFUSAL,
                Some(_) | None => MISSING_ROLE_EVERY,
            },
        };
        pause(control.facts(), wait).await;
    }
}

pub(crate) async fn has_clients(
    primary: &ClusterConfig,
    config: &Config,
    control: &Control,
) -> Infallible {
    loop {
        let cluster = control.with_discovered(primary.clone());
        let cluster = cluster.cluster(Role::PRIMARY, Duration::ZERO);
        let mut wait = CLIENTS_EVERY;
        match find_former_primary(&cluster, config).await {
            Ok(found) => control.facts().checks.send_modify(|it| it.former_primary = found),
            // Other checks report a cluster that cannot be read.
            Err(failure) => {
                tracing::debug!(%failure, "cannot read the archived cluster's role, retrying");
                if !failure.is_retryable() {
                    wait = AFTER_REFUSAL;
                }
            }
        }
        pause(control.facts(), wait).await;
    }
}

async fn find_former_primary(
    cluster: &Cluster,
    config: &Config,
) -> Result<Option<FormerPrimary>, Failure> {
    cluster.find_reachable_endpoint().await?;
    if !frozen_by(&cluster.try_status().await?.alarms).is_empty() {
        return Ok(Some(FormerPrimary::Frozen));
    }
    let hops = FirstHop::list(cluster, &config.replica.scope, None).await?;
    Ok(hops.iter().find(|hop| hop.is_whole).map(|hop| FormerPrimary::StandbyOf(hop.primary)))
}
