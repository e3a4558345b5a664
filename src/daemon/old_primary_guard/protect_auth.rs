//! Stops the clients of an old primary whose auth a freeze would disable. Its roles lose their
//! write permissions instead, and its clients their leases. That does not stop role root, and two
//! writable clusters are the greater harm, so the first put afterwards permits the freeze. IO.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use etcd_client::{GetOptions, Txn, TxnOp};
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_command::old_primary::freeze_alarms::auth_hazard;
use etcd_syncer_config::UncheckedAuth;
use etcd_syncer_model::pipeline::plan::auth::WriteAccess;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure, WatchMessage};
use etcd_syncer_replica::set_write_access;
use etcd_syncer_replica::standby::EtcdStandby;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::timeout;

const EVENTS_WITHIN: Duration = Duration::from_secs(5);
const READS_AT_ONCE: usize = 64;
/// Within etcd's default `--max-txn-ops`.
const DELETES_AT_ONCE: usize = 100;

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
            end_sessions(old).await?;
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

/// A waiter needs no write to take a lock whose holder has moved. So all leased keys are deleted,
/// the waiters' before the holder's, and then their leases are revoked.
async fn end_sessions(old: &Cluster) -> Result<(), Failure> {
    let reading = stream::iter(old.leases().await?).map(|lease| async move {
        let mut found = Vec::new();
        for key in old.keys_of_lease(lease).await? {
            found.extend(old.get(&key, GetOptions::new().with_keys_only()).await?.take_kvs());
        }
        Ok::<_, Failure>(found)
    });
    let mut keys = reading.buffer_unordered(READS_AT_ONCE).try_concat().await?;
    keys.retain(|key| !reserved::is_reserved(key.key()));
    keys.sort_by_key(|key| Reverse(key.create_revision()));
    for keys in keys.chunks(DELETES_AT_ONCE) {
        let deletes = Vec::from_iter(keys.iter().map(|key| TxnOp::delete(key.key(), None)));
        old.txn(&Txn::new().and_then(deletes)).await?;
    }
    let leases = BTreeSet::from_iter(keys.iter().map(|key| LeaseId(key.lease())));
    old.revoke(&Vec::from_iter(leases)).await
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
