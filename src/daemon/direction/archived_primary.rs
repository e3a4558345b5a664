//! Tells the archiver which cluster has the clients, so that it can watch that cluster while no log
//! arrives. IO.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_archive::write::CurrentPrimary;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_replica::promoted_user;
use etcd_syncer_roles::End;
use etcd_syncer_source::watch::ArchivedCluster;
use etcd_syncer_status::{FormerPrimary, Phase};
use tokio::time::{Instant, sleep};

use super::follow_roles::Current;
use crate::instance::Instance;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// After a start, a standby that responds has shown by then whether it was promoted.
const STANDBY_READ_WITHIN: Duration = Duration::from_secs(5);

impl Instance {
    /// `reverse` is set if the roles may change.
    pub(crate) async fn name_archived_primary(
        &self,
        reverse: Option<&Config>,
        current: &Current,
    ) -> Infallible {
        let Some(archiver) = self.context.control.archiver.get() else {
            return std::future::pending().await;
        };
        let facts = self.context.facts();
        let started = Instant::now();
        let mut named = None;
        loop {
            let primary = if reverse.is_some() {
                facts.sites.borrow().as_ref().and_then(|survey| {
                    // After a start, only the archive knows which site the last process recorded.
                    let resumed = || survey.archived(survey.end_of(archiver.last_cluster()?));
                    survey.archived(named).or_else(resumed)
                })
            } else if facts.checks.borrow().former_primary == Some(FormerPrimary::Frozen) {
                // The move would count the watch as a client that has stayed behind.
                None
            } else {
                let is_presumed = self.context.config.standby.is_none()
                    || started.elapsed() > STANDBY_READ_WITHIN;
                by_phase(&facts.phase.borrow()).or(named).or(is_presumed.then_some(End::Source))
            };
            if std::mem::replace(&mut named, primary) != primary {
                let cluster = primary.and_then(|end| self.cluster_at(end, reverse));
                let connections = cluster.as_ref().map(ClusterConfig::primary_connections);
                let cluster = cluster.map(|cluster| archived(cluster, current));
                archiver.set_primary(cluster, connections.unwrap_or_default());
            }
            sleep(CHECK_EVERY).await;
        }
    }

    pub(crate) fn cluster_at(&self, end: End, reverse: Option<&Config>) -> Option<ClusterConfig> {
        match (end, reverse) {
            (End::Source, _) => self.context.config.primary.clone(),
            (End::Target, Some(reverse)) => reverse.primary.clone(),
            (End::Target, None) => self.context.config.standby.clone(),
        }
    }
}

/// With a fixed direction, only a promotion shows that the clients have moved.
fn by_phase(phase: &Phase) -> Option<End> {
    match phase {
        Phase::Promoted => Some(End::Target),
        Phase::Streaming | Phase::Waiting(_) => Some(End::Source),
        Phase::Contacting(_)
        | Phase::Joining(_)
        | Phase::Installing(_)
        | Phase::Halted(_)
        | Phase::Promoting => None,
    }
}

fn archived(cluster: ClusterConfig, current: &Current) -> Arc<dyn CurrentPrimary> {
    // A separate token, which may be that of the user whom a promotion has created.
    let session = cluster.session.as_user(&cluster.user);
    let cluster = ClusterConfig {
        session: session.with_fallback_user(promoted_user(&cluster.user)),
        ..cluster
    };
    let current = current.subscribe();
    Arc::new(ArchivedCluster::new(move || {
        let control = current.borrow();
        // The source discovers the members of its own primary only.
        if control.facts().connections.primary == cluster.connection_flags {
            control.with_discovered(cluster.clone())
        } else {
            cluster.clone()
        }
    }))
}
