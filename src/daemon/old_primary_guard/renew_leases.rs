//! Renews, in the new primary, every lease that a client still renews on the old primary. IO.
//!
//! A frozen cluster still serves keepalives. Without this guard, a client that stays connected to
//! the old primary would keep a lock that has expired in the new primary, where another client can
//! acquire it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use super::Context;
use super::exit_condition::OldPrimaryFinding;
use super::refreeze::OldPrimaryMembers;
use super::renewal_detection::{Observation, RenewalDetector};
use crate::client::{Cluster, Failure};
use crate::etcd::ids::LeaseId;
use crate::replica::Signal;
use crate::standby::EtcdStandby;
use crate::status::LeaseLeftBehind;
use crate::text::Escape as _;

const POLL_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_millis(200);
const CONFIRM_EVERY: Duration = Duration::from_millis(100);
/// Limits how often the leases of an old primary that accepts writes are listed.
const SEARCH_EVERY: Duration = Duration::from_secs(2);
const READS_AT_ONCE: usize = 64;
/// Limits the leases checked per round, so that the round's renewals are not delayed.
const ROUND_MAX: usize = 1_000;
/// The status lists at most this many leases, and `LISTED_KEYS` keys of each.
const LISTED_LEASES: usize = 100;
const LISTED_KEYS: usize = 10;

struct LeaseGuard<'a> {
    context: &'a Context<'a>,
    new: EtcdStandby,
    renewals: RenewalDetector,
    listed: BTreeMap<LeaseId, LeaseLeftBehind>,
    /// The old primary's revision when its leases were last listed, and the time.
    searched: Option<(Option<i64>, Instant)>,
    /// When to look next for a command that waits for the guard.
    confirm_at: Instant,
}

pub(super) async fn guard(context: &Context<'_>, members: &OldPrimaryMembers) -> Infallible {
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
        searched: None,
        confirm_at: Instant::now(),
    };
    loop {
        let finding = context.duties.borrow().finding();
        let is_in_use = matches!(
            finding,
            OldPrimaryFinding::Frozen { .. } | OldPrimaryFinding::Writable
        );
        let mut is_busy = false;
        match members.reachable().filter(|_| is_in_use) {
            Some(old) => match Box::pin(guard.protect(old, members.revision())).await {
                Ok(count) => is_busy = count == ROUND_MAX,
                Err(failure) => retry(context, guard.new.cluster(), &failure).await,
            },
            None => guard.renewals.suspend(),
        }
        guard.publish();
        if !is_busy {
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

async fn retry(context: &Context<'_>, new: &Cluster, failure: &Failure) {
    context.page.send_modify(|page| {
        if page.lease_error.is_none() {
            tracing::warn!(%failure, "cannot guard the old primary's leases, retrying");
        }
        page.lease_error = Some(failure.to_string());
    });
    new.switch_endpoint();
    tokio::time::sleep(RETRY_AFTER).await;
}

impl LeaseGuard<'_> {
    /// Does whatever is due. Returns how many leases were.
    async fn protect(&mut self, old: &Cluster, revision: Option<i64>) -> Result<usize, Failure> {
        let count = self.round(old).await?;
        if count == ROUND_MAX {
            return Ok(count);
        }
        if self.context.duties.borrow().has_command && self.confirm_at <= Instant::now() {
            let (new, stream) = (&mut self.new, self.context.stream);
            if Signal::Guard.is_raised(new, stream).await? {
                Signal::Guard.lower(new, stream).await?;
            }
            self.confirm_at = Instant::now() + CONFIRM_EVERY;
        }
        // A new lock creates a revision.
        let is_due = |(known, at): (_, Instant)| known != revision && at.elapsed() >= SEARCH_EVERY;
        if self.searched.is_none_or(is_due) {
            match self.add_leases_of(old).await {
                Err(failure) if failure.is_permission_denied() => tracing::warn!(
                    %failure,
                    "cannot look for locks that only the old primary has"
                ),
                added => added?,
            }
            self.searched = Some((revision, Instant::now()));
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
        let keys = stream::iter(Vec::from_iter(reads)).buffered(READS_AT_ONCE);
        let keys: Vec<_> = keys.try_collect().await?;
        for (lease, keys) in unknown.iter().zip(keys) {
            if keys.iter().any(|key| scope.contains(key)) {
                self.renewals.add(*lease, Instant::now());
            }
        }
        Ok(())
    }

    /// Checks the leases that are due and renews them where needed. Returns how many were due.
    async fn round(&mut self, old: &Cluster) -> Result<usize, Failure> {
        let sent = Instant::now();
        let due = self.renewals.due(sent, ROUND_MAX);
        if !due.is_empty() {
            let remaining = old.remaining_ttls(&due).await?;
            let received = Instant::now();
            for (lease, remaining) in due.iter().zip(remaining) {
                let observation = remaining.map(|remaining| Observation {
                    sent,
                    received,
                    remaining: remaining.seconds,
                    granted: remaining.granted,
                    term: remaining.term,
                });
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
        self.context
            .page
            .send_modify(|page| page.lease_error = None);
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
            listed.has_expired = has_expired;
        } else if self.renewals.is_left_behind(lease) && self.listed.len() < LISTED_LEASES {
            let cluster = if has_expired { old } else { self.new.cluster() };
            let keys = match cluster.keys_of_lease(lease).await {
                Err(failure) if failure.is_permission_denied() => Vec::new(),
                keys => keys?,
            };
            let keys = keys.iter().take(LISTED_KEYS);
            let keys: Vec<String> = keys.map(|key| key.escaped()).collect();
            tracing::warn!(
                %lease,
                keys = keys.join(", "),
                has_expired,
                "a client still renews its lease on the old primary; hint: move the client to the \
                 new primary"
            );
            let listed = LeaseLeftBehind {
                id: lease.to_string(),
                keys,
                has_expired,
            };
            self.listed.insert(lease, listed);
        }
        Ok(())
    }

    fn publish(&mut self) {
        let renewals = &self.renewals;
        self.listed
            .retain(|lease, _| renewals.is_left_behind(*lease));
        let has_leases = renewals.needs_guard(Instant::now());
        let duties = &self.context.duties;
        duties.send_modify(|duties| duties.has_leases = has_leases);
        self.context.page.send_modify(|page| {
            page.leases_left_behind = renewals.left_behind();
            page.leases = self.listed.values().cloned().collect();
        });
    }
}
