//! Protects leases while the old primary is unreachable. IO.
//!
//! The guard cannot tell a stopped cluster from one that only its clients can reach. A lease that a
//! client was seen to renew there is renewed in the new primary for one more TTL, which bridges a
//! short outage. After that it may expire, or a stopped client would keep its lock forever, and the
//! status names its keys.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_command::old_primary::lease_renewal_inference::{
    AWAITED_TTL_MAX, RenewalDetector, seconds,
};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_status::LeaseLeftBehind;
use tokio::time::{Instant, sleep, sleep_until};

/// The status lists at most this many leases, and `LISTED_KEYS` keys of each.
pub(super) const LISTED_LEASES: usize = 100;
const LISTED_KEYS: usize = 10;
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// etcd revokes an expired lease within half a second.
const REVOKED_WITHIN: Duration = Duration::from_secs(2);
/// Half of the shortest TTL.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(1);
/// The timeouts of an examination add up to less.
const UNREACHABLE_WITHIN: Duration = Duration::from_secs(10);

pub(super) struct Outage {
    /// The leases that have not been looked up in the new primary yet.
    unread: Vec<LeaseId>,
    /// The leases that the status listed before the outage.
    listed: BTreeMap<LeaseId, LeaseLeftBehind>,
    open: Vec<LeaseInDoubt>,
    expired: Vec<LeaseLeftBehind>,
    next_check: Instant,
}

struct LeaseInDoubt {
    id: LeaseId,
    keys: Vec<String>,
    ttl: Duration,
    renewed_until: Instant,
    /// If the lease still exists at this time, its client renews it in the new primary.
    moved_at: Instant,
}

impl Outage {
    pub(super) fn new(leases: Vec<LeaseId>, listed: BTreeMap<LeaseId, LeaseLeftBehind>) -> Self {
        Self {
            unread: leases,
            listed,
            open: Vec::new(),
            expired: Vec::new(),
            next_check: Instant::now(),
        }
    }

    /// True until every lease has expired, or its client has moved.
    pub(super) fn needs_guard(&self) -> bool {
        !self.unread.is_empty() || !self.open.is_empty()
    }

    /// The leases that have expired in the new primary during the outage.
    pub(super) fn expired(&self) -> &[LeaseLeftBehind] {
        &self.expired
    }

    /// `has_command` is true while a command may be renewing all leases.
    pub(super) async fn protect(
        &mut self,
        new: &Cluster,
        renewals: &mut RenewalDetector,
        has_command: bool,
    ) -> Result<(), Failure> {
        let now = Instant::now();
        if now < self.next_check || !self.needs_guard() {
            return Ok(());
        }
        self.look_up(new, renewals).await?;
        let bridged = self.open.iter().filter(|lease| now < lease.renewed_until);
        new.renew(&Vec::from_iter(bridged.map(|lease| lease.id))).await?;
        let ids = Vec::from_iter(self.open.iter().map(|lease| lease.id));
        let ttls = new.remaining_ttls(&ids).await?;
        for (mut lease, ttl) in std::mem::take(&mut self.open).into_iter().zip(ttls) {
            if has_command || now < lease.renewed_until {
                lease.moved_at = Instant::now() + lease.ttl + REVOKED_WITHIN;
            }
            if ttl.is_some() && now < lease.moved_at {
                self.open.push(lease);
                continue;
            }
            renewals.forget_client(lease.id);
            if ttl.is_none() && !lease.keys.is_empty() {
                self.report_expired(lease.id, lease.keys);
            }
        }
        self.next_check = Instant::now() + CHECK_EVERY;
        Ok(())
    }

    /// Reads the TTLs and the keys, which are gone once a lease has expired.
    async fn look_up(
        &mut self,
        new: &Cluster,
        renewals: &mut RenewalDetector,
    ) -> Result<(), Failure> {
        let ttls = new.remaining_ttls(&self.unread).await?;
        let mut found = Vec::new();
        for (id, ttl) in self.unread.clone().into_iter().zip(ttls) {
            let Some(ttl) = ttl else {
                renewals.forget_client(id);
                if let Some(listed) = self.listed.remove(&id) {
                    self.report_expired(id, listed.keys);
                }
                continue;
            };
            let has_client = renewals.is_left_behind(id);
            let is_listed = found.len() < LISTED_LEASES;
            if !has_client && (!is_listed || ttl.granted > AWAITED_TTL_MAX) {
                continue;
            }
            let keys = if is_listed { listed_keys(new, id).await? } else { Vec::new() };
            let ttl = seconds(ttl.granted);
            let bridge = if has_client { ttl } else { Duration::ZERO };
            if has_client || !keys.is_empty() {
                found.push(LeaseInDoubt {
                    id,
                    keys,
                    ttl,
                    renewed_until: self.next_check + bridge,
                    moved_at: Instant::now() + ttl + REVOKED_WITHIN,
                });
            }
        }
        self.unread.clear();
        self.open.extend(found);
        Ok(())
    }

    fn report_expired(&mut self, lease: LeaseId, keys: Vec<String>) {
        let warning = message![
            "a lease has ended in the new primary while the old primary is unreachable: if a \
             client still renews it there, its locks can have two owners",
            hint = "make sure that the old primary's members are stopped"
        ];
        tracing::warn!(
            event = "lease-expired-in-outage",
            %lease,
            keys = keys.join(", "),
            "{warning}"
        );
        self.expired.push(LeaseLeftBehind { id: lease.to_string(), keys, has_expired: true });
    }
}

/// Renews leases while the old primary is silent, but not yet found unreachable. That takes longer
/// than a short TTL.
pub(super) async fn bridge_silence(
    new: &Cluster,
    leases: &[LeaseId],
    heard_at: Instant,
) -> Infallible {
    sleep_until(heard_at + SILENT_AFTER).await;
    while heard_at.elapsed() < UNREACHABLE_WITHIN {
        if let Err(failure) = new.renew(leases).await {
            tracing::debug!(%failure, "cannot renew the leases of a silent old primary");
            new.switch_endpoint();
        }
        sleep(CHECK_EVERY).await;
    }
    std::future::pending().await
}

/// The first keys of a lease, escaped. Empty if the user may not read them.
pub(super) async fn listed_keys(cluster: &Cluster, lease: LeaseId) -> Result<Vec<String>, Failure> {
    let keys = match cluster.keys_of_lease(lease).await {
        Err(failure) if failure.is_permission_denied() => Vec::new(),
        keys => keys?,
    };
    Ok(keys.iter().take(LISTED_KEYS).map(|key| key.escaped()).collect())
}
