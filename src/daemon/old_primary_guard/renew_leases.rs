//! Renews, in the new primary, every lease that a client still renews on the old primary. IO.
//!
//! A frozen cluster still serves keepalives. Without this guard, a client that stays connected to
//! the old primary would keep a lock that has expired in the new primary, where another client can
//! acquire it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::Instant;

use super::Context;
use super::exit_condition::OldPrimaryFinding;
use super::refreeze::OldPrimaryMembers;
use super::renewal_detection::{Observation, RenewalDetector};
use crate::client::{Cluster, Failure};
use crate::etcd::ids::LeaseId;
use crate::status::LeaseLeftBehind;
use crate::text::Escape as _;

const POLL_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Limits the leases checked per round, so that the round's renewals are not delayed.
const ROUND_MAX: usize = 1_000;
/// The status lists at most this many leases, and `LISTED_KEYS` keys of each.
const LISTED_LEASES: usize = 100;
const LISTED_KEYS: usize = 10;

struct LeaseGuard<'a> {
    context: &'a Context<'a>,
    new: Cluster,
    renewals: RenewalDetector,
    listed: BTreeMap<LeaseId, LeaseLeftBehind>,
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
        new,
        renewals: RenewalDetector::new(leases),
        listed: BTreeMap::new(),
    };
    loop {
        let finding = context.duties.borrow().finding();
        let is_in_use = matches!(
            finding,
            OldPrimaryFinding::Frozen { .. } | OldPrimaryFinding::Writable
        );
        let mut is_busy = false;
        match members.reachable().filter(|_| is_in_use) {
            Some(old) => match Box::pin(guard.round(old)).await {
                Ok(count) => is_busy = count == ROUND_MAX,
                Err(failure) => retry(context, &guard.new, &failure).await,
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
        let renewed = self.new.renew(&owed).await?;
        self.renewals.clear_pending();
        for (lease, ttl) in owed.into_iter().zip(renewed) {
            self.report_lease(lease, ttl.is_none()).await?;
        }
        self.context
            .page
            .send_modify(|page| page.lease_error = None);
        Ok(due.len())
    }

    /// Adds a lease that a client renews on the old primary to the status.
    async fn report_lease(&mut self, lease: LeaseId, has_expired: bool) -> Result<(), Failure> {
        if let Some(listed) = self.listed.get_mut(&lease) {
            listed.has_expired = has_expired;
        } else if self.renewals.is_left_behind(lease) && self.listed.len() < LISTED_LEASES {
            let keys = self.new.keys_of_lease(lease).await?;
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
