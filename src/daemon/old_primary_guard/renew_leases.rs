//! Renews, in the new primary, every lease that a client still renews on the old primary. IO.
//!
//! A frozen cluster still serves keepalives. Without this guard, a client that stays connected to
//! the old primary would keep a lock that has expired in the new primary, where another client can
//! acquire it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::text::{ToMessage as _, message};
use etcd_syncer_command::old_primary::identity_and_leases::observe_leases;
use etcd_syncer_command::old_primary::lease_renewal_inference::RenewalDetector;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_status::LeaseLeftBehind;
use futures_util::future;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use super::GuardContext;
use super::duties::OldPrimaryFinding;
use super::examine::OldPrimaryMembers;
use super::leases_while_unreachable::{
    LISTED_LEASES, Outage, SILENT_AFTER, bridge_silence, listed_keys,
};

const POLL_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_millis(200);
const CONFIRM_EVERY: Duration = Duration::from_millis(100);
/// Limits how often the leases of an old primary that accepts writes are listed.
const SEARCH_EVERY: Duration = Duration::from_secs(2);
const READS_AT_ONCE: usize = 64;
/// Limits the leases checked per round, so that the round's renewals are not delayed.
const ROUND_MAX: usize = 1_000;

struct LeaseGuard<'a> {
    context: &'a GuardContext<'a>,
    new: EtcdStandby,
    renewals: RenewalDetector,
    listed: BTreeMap<LeaseId, LeaseLeftBehind>,
    last_search: Option<LeaseSearch>,
    /// When to look next for a command that waits for the guard.
    confirm_at: Instant,
    /// False after a failover, until the old primary has returned.
    may_have_clients: bool,
    outage: Option<Outage>,
    /// When the last round ended without a failure.
    protected_at: Instant,
    bridge: Bridge,
}

/// When the old primary's leases were listed, and its revision at that time.
#[derive(Clone, Copy)]
struct LeaseSearch {
    revision: Option<i64>,
    at: Instant,
}

/// What to renew if the old primary falls silent in the middle of a round.
struct Bridge {
    new: Arc<Cluster>,
    leases: Vec<LeaseId>,
    /// Choosing takes a pass over all leases, which is too slow for every round.
    chosen_at: Option<Instant>,
}

pub(super) async fn guard(context: &GuardContext<'_>, members: &OldPrimaryMembers) -> Infallible {
    let new = context.new_cluster();
    // The promotion has granted every lease of the old primary under the same id.
    let leases = loop {
        match new.leases().await {
            Ok(leases) => break leases,
            Err(failure) => retry(context, &new, &failure).await,
        }
    };
    let mut guard = LeaseGuard {
        context,
        new: EtcdStandby::new(new),
        renewals: RenewalDetector::new(leases),
        listed: BTreeMap::new(),
        last_search: None,
        confirm_at: Instant::now(),
        may_have_clients: context.last.frozen.is_some(),
        outage: None,
        protected_at: Instant::now(),
        bridge: Bridge {
            new: Arc::new(context.new_cluster()),
            leases: Vec::new(),
            chosen_at: None,
        },
    };
    loop {
        let mut is_busy = false;
        let protected = match members.serving() {
            Some(old) => {
                guard.may_have_clients = true;
                guard.outage = None;
                let count = guard.protect_or_bridge(old, members.revision()).await;
                count.map(|count| is_busy = count == ROUND_MAX)
            }
            None => guard.protect_without_contact().await,
        };
        match protected {
            Ok(()) => {
                guard.protected_at = Instant::now();
                context.page.send_modify(|page| page.lease_error = None);
            }
            Err(failure) => retry(context, guard.new.cluster(), &failure).await,
        }
        guard.publish();
        if !is_busy {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

async fn retry(context: &GuardContext<'_>, new: &Cluster, failure: &Failure) {
    context.page.send_modify(|page| {
        if page.lease_error.is_none() {
            tracing::warn!(%failure, "cannot guard the old primary's leases, retrying");
        }
        page.lease_error = Some(failure.to_message());
    });
    new.switch_endpoint();
    tokio::time::sleep(RETRY_AFTER).await;
}

impl LeaseGuard<'_> {
    async fn protect_without_contact(&mut self) -> Result<(), Failure> {
        let duties = *self.context.duties.borrow();
        if duties.finding == OldPrimaryFinding::Pending {
            return Ok(());
        }
        if duties.finding == OldPrimaryFinding::Reused {
            for lease in self.renewals.suspend(Instant::now()) {
                self.renewals.forget_client(lease);
            }
            self.outage = Some(Outage::new(Vec::new(), BTreeMap::new()));
        }
        let outage = self.outage.get_or_insert_with(|| {
            let leases = self.renewals.suspend(Instant::now());
            let leases = if self.may_have_clients { leases } else { Vec::new() };
            Outage::new(leases, self.listed.clone())
        });
        outage.protect(self.new.cluster(), &mut self.renewals, duties.has_command).await
    }

    /// Like `protect`, and keeps the leases alive while a request to the old primary hangs.
    async fn protect_or_bridge(
        &mut self,
        old: &Cluster,
        revision: Option<i64>,
    ) -> Result<usize, Failure> {
        let now = Instant::now();
        if self.bridge.chosen_at.is_none_or(|at| now >= at + SILENT_AFTER) {
            self.bridge.leases = self.renewals.possibly_renewed(now).take(LISTED_LEASES).collect();
            self.bridge.chosen_at = Some(now);
        }
        let new = Arc::clone(&self.bridge.new);
        let leases = self.bridge.leases.clone();
        let bridge = bridge_silence(&new, &leases, self.protected_at);
        tokio::select! {
            biased;
            count = self.protect(old, revision) => count,
            never = bridge => match never {},
        }
    }

    /// Observes and renews the leases that are due, and looks for new ones. Returns the number of
    /// leases that were due.
    async fn protect(&mut self, old: &Cluster, revision: Option<i64>) -> Result<usize, Failure> {
        let count = self.round(old).await?;
        if count == ROUND_MAX {
            return Ok(count);
        }
        if self.context.duties.borrow().has_command && self.confirm_at <= Instant::now() {
            let new = &mut self.new;
            let stream = self.context.stream;
            if LeaseSignal::Guard.is_raised(new, stream).await? {
                LeaseSignal::Guard.lower(new, stream).await?;
            }
            self.confirm_at = Instant::now() + CONFIRM_EVERY;
        }
        // A new lock creates a revision.
        let is_due =
            |last: LeaseSearch| last.revision != revision && last.at.elapsed() >= SEARCH_EVERY;
        if self.last_search.is_none_or(is_due) {
            match self.add_leases_of(old).await {
                Err(failure) if failure.is_permission_denied() => tracing::warn!(
                    %failure,
                    "cannot look for locks that only the old primary has"
                ),
                added => added?,
            }
            self.last_search = Some(LeaseSearch { revision, at: Instant::now() });
        }
        Ok(count)
    }

    /// Observes the leases with replicated keys that the new primary does not have: they have
    /// expired there, or were granted after the last replicated entry.
    async fn add_leases_of(&mut self, old: &Cluster) -> Result<(), Failure> {
        let scope = self.context.last.checked_scope();
        let scope = scope.map_err(|error| Failure::Refused(error.message))?;
        let mut unknown = old.leases().await?;
        unknown.retain(|lease| !self.renewals.has(*lease));
        let reads = unknown.iter().map(|lease| old.keys_of_lease(*lease));
        let keys: Vec<_> =
            stream::iter(Vec::from_iter(reads)).buffered(READS_AT_ONCE).try_collect().await?;
        for (lease, keys) in unknown.iter().zip(keys) {
            if keys.iter().any(|key| scope.contains(key)) {
                self.renewals.add(*lease, Instant::now());
            }
        }
        Ok(())
    }

    /// Checks the leases that are due and renews them where needed. Returns how many were due.
    async fn round(&mut self, old: &Cluster) -> Result<usize, Failure> {
        let due = self.renewals.due(Instant::now(), ROUND_MAX);
        if !due.is_empty() {
            for (lease, observation) in due.iter().zip(observe_leases(old, &due).await?) {
                self.renewals.observe(*lease, observation);
            }
        }
        let owed = self.renewals.owed();
        if due.is_empty() && owed.is_empty() {
            return Ok(0);
        }
        let renewed = self.new.cluster().renew(&owed).await?;
        self.renewals.clear_pending();
        for (lease, ttl) in owed.into_iter().zip(renewed) {
            self.report_lease(old, lease, ttl.is_none()).await?;
        }
        Ok(due.len())
    }

    /// Adds a lease that a client renews on the old primary to the status.
    async fn report_lease(
        &mut self,
        old: &Cluster,
        lease: LeaseId,
        has_expired: bool,
    ) -> Result<(), Failure> {
        if let Some(listed) = self.listed.get_mut(&lease) {
            listed.has_expired |= has_expired;
        } else if self.renewals.is_left_behind(lease) && self.listed.len() < LISTED_LEASES {
            let has_expired = has_expired || self.has_lost_keys(old, lease).await?;
            let cluster = if has_expired { old } else { self.new.cluster() };
            let keys = listed_keys(cluster, lease).await?;
            let warning = message![
                "a client still renews its lease on the old primary",
                hint = "move the client to the new primary"
            ];
            tracing::warn!(
                %lease,
                keys = keys.join(", "),
                has_expired,
                "{warning}"
            );
            let listed = LeaseLeftBehind { id: lease.to_string(), keys, has_expired };
            self.listed.insert(lease, listed);
        }
        Ok(())
    }

    /// True if the lease expired during an interrupted promotion, which then granted it again.
    async fn has_lost_keys(&self, old: &Cluster, lease: LeaseId) -> Result<bool, Failure> {
        let scope = self.context.last.checked_scope();
        let scope = scope.map_err(|error| Failure::Refused(error.message))?;
        let reads =
            future::try_join(old.keys_of_lease(lease), self.new.cluster().keys_of_lease(lease));
        match reads.await {
            Ok((held, moved)) => Ok(moved.is_empty() && held.iter().any(|key| scope.contains(key))),
            Err(failure) if failure.is_permission_denied() => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    fn publish(&mut self) {
        let renewals = &self.renewals;
        self.listed.retain(|lease, _| renewals.is_left_behind(*lease));
        let has_leases = match &self.outage {
            Some(outage) => outage.needs_guard(),
            None => renewals.needs_guard(Instant::now()),
        };
        let expired = self.outage.iter().flat_map(Outage::expired);
        self.context.page.send_modify(|page| {
            page.leases_left_behind = renewals.left_behind();
            page.awaits_renewals = has_leases && page.leases_left_behind == 0;
            page.leases = self.listed.values().chain(expired).cloned().collect();
        });
    }
}
