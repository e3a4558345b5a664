//! Stops the clients of an old primary whose auth a freeze would disable. Its roles lose their
//! write permissions instead. That does not stop role root, and two writable clusters are the
//! greater harm, so the first put afterwards permits the freeze. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_command::old_primary::freeze_alarms::auth_hazard;
use etcd_syncer_config::UncheckedAuth;
use etcd_syncer_model::pipeline::plan::auth::WriteAccess;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure, WatchMessage};
use etcd_syncer_replica::set_write_access;
use etcd_syncer_replica::standby::EtcdStandby;
use tokio::time::timeout;

const EVENTS_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct AuthProtection {
    unchecked: UncheckedAuth,
    /// Set while the roles are read-only: the last revision that was examined for puts.
    examined: Option<i64>,
}

impl AuthProtection {
    pub(super) fn new(unchecked: UncheckedAuth) -> Self {
        Self { unchecked, examined: None }
    }

    /// Fails unless `old` may be frozen now.
    pub(super) async fn permit_freeze(&mut self, old: &Cluster) -> Result<(), Fatal> {
        let Some(hazard) = auth_hazard(old, self.unchecked).await? else {
            return Ok(());
        };
        if self.examined.is_none() {
            let mut roles = EtcdStandby::new(old.another_connection());
            set_write_access(&mut roles, WriteAccess::Withheld).await?;
        }
        let revision = old.revision().await?;
        if let Some(examined) = self.examined.filter(|examined| *examined < revision)
            && has_put(old, examined, revision).await?
        {
            tracing::error!(
                event = "auth-unchecked",
                "a client with role root writes to the old primary, which is therefore frozen and \
                 CHECKS NO PERMISSIONS: stop its members, or rejoin it"
            );
            self.examined = None;
            return Ok(());
        }
        self.examined = Some(revision);
        Err(fatal![Cause::Failed, "only role root can write there, and it is not frozen: ", hazard])
    }
}

/// Deletions do not count, because the leases of the stopped clients expire.
async fn has_put(old: &Cluster, after: i64, until: i64) -> Result<bool, Failure> {
    let (mut watch, _) = old.watch(&KeyRange::from("\0".into()), Some(Revision(after + 1))).await?;
    let reading = async {
        loop {
            let events = match watch.receive().await? {
                WatchMessage::Events(events) => events,
                WatchMessage::Progress(_) => continue,
                // The next examination begins at a revision that still exists.
                WatchMessage::Compacted(_) => return Ok(false),
            };
            if events.iter().any(|event| event.version > 0 && !reserved::is_reserved(&event.key)) {
                return Ok(true);
            }
            if events.iter().any(|event| event.mod_revision >= until) {
                return Ok(false);
            }
        }
    };
    let silent = || Failure::Unknown("the old primary does not deliver its events".into());
    timeout(EVENTS_WITHIN, reading).await.map_err(|_| silent())?
}
