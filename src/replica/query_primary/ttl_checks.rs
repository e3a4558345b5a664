//! Queries the primary for the TTLs that it actually granted, and corrects the primary state.
//!
//! An etcd member raises a short TTL to a minimum derived from its election timeout, and the raft
//! log does not show this. Querying the lease with the shortest TTL reveals the minimum, and
//! thereby all other TTLs. The response describes the primary's current state, in which the id may
//! have been granted again, so it is used only after the log has shown that it was not.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex};
use etcd_syncer_model::pipeline::resolve::{DEFAULT_LEASE_TTL_MIN, Lease, PrimaryState};
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_net::client::{Failure, MemberClients};
use tokio::time::Instant;

/// The highest possible minimum TTL in seconds: 1.5 times etcd's longest election timeout of 50 s.
const MIN_TTL_UPPER_BOUND: i64 = 75;
/// Timeout of a query, which blocks replication.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between queries. It backs off while they fail.
const FIRST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// Leases whose TTL the primary may have raised.
#[derive(Debug)]
pub(crate) struct TtlChecks {
    /// The unverified leases, with the shortest TTL first.
    leases: BTreeSet<RecordedLease>,
    due: Option<Instant>,
    backoff: Backoff,
    /// A mismatch that is waiting for the log to reach [`TtlMismatch::committed`].
    mismatch: Option<TtlMismatch>,
}

/// A lease with its TTL in the ledger. Ordered by TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RecordedLease {
    ttl: i64,
    id: LeaseId,
}

/// A lease whose TTL on the primary differs from the ledger's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TtlMismatch {
    lease: LeaseId,
    recorded: i64,
    granted: i64,
    /// The grant that the primary reported is at or before this index.
    committed: RaftIndex,
}

impl Default for TtlChecks {
    fn default() -> Self {
        Self {
            leases: BTreeSet::new(),
            due: None,
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
            mismatch: None,
        }
    }
}

impl TtlChecks {
    /// Adds newly granted leases. A new grant of an id invalidates a pending mismatch for it.
    pub(crate) fn add(&mut self, leases: impl IntoIterator<Item = (LeaseId, i64)>) {
        for (id, ttl) in leases {
            self.mismatch.take_if(|mismatch| mismatch.lease == id);
            if ttl < MIN_TTL_UPPER_BOUND {
                self.leases.insert(RecordedLease { ttl, id });
            }
        }
    }

    /// When to query next. `None` if there is nothing to query.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| !self.leases.is_empty() && self.mismatch.is_none())
    }

    pub(super) fn clear(&mut self) {
        self.leases.clear();
    }

    /// Queries the lease with the shortest TTL, if a query is due.
    pub(super) async fn query_if_due(&mut self, primary: &MemberClients, state: &PrimaryState) {
        if self.mismatch.is_none()
            && self.due.is_none_or(|due| due <= Instant::now())
            && let Some(lease) = self.shortest(|id| state.lease(id).map(Lease::ttl))
        {
            let query = self.query(primary, lease);
            if matches!(tokio::time::timeout(QUERY_TIMEOUT, query).await, Ok(Ok(()))) {
                self.backoff.reset();
                self.due = Some(Instant::now() + FIRST_WAIT);
            } else {
                self.due = Some(Instant::now() + self.backoff.next_wait());
            }
        }
    }

    /// Corrects `state` if the log has confirmed a mismatch. Returns the TTLs that changed.
    pub(super) fn apply_mismatch(&mut self, state: &mut PrimaryState) -> Vec<(LeaseId, i64)> {
        let Some(mismatch) = self.confirmed(state.position().index) else {
            return Vec::new();
        };
        if mismatch.granted > mismatch.recorded {
            tracing::info!(seconds = mismatch.granted, "detected the primary's minimum lease TTL");
            state.set_lease_ttl_min(mismatch.granted)
        } else {
            // The minimum has dropped: the members now have a different election timeout.
            state.set_lease_ttl_min(DEFAULT_LEASE_TTL_MIN);
            state.set_lease_ttl(mismatch.lease, mismatch.granted)
        }
    }

    /// The lease to query, with its TTL. `ttl_of` returns a lease's current TTL in the ledger.
    fn shortest(&mut self, ttl_of: impl Fn(LeaseId) -> Option<i64>) -> Option<RecordedLease> {
        while let Some(&lease) = self.leases.first() {
            if ttl_of(lease.id) == Some(lease.ttl) {
                return Some(lease);
            }
            self.leases.pop_first();
        }
        None
    }

    /// Takes the mismatch, once the log has reached its index without another grant of the lease.
    fn confirmed(&mut self, index: RaftIndex) -> Option<TtlMismatch> {
        let mismatch = self.mismatch.take_if(|mismatch| mismatch.committed <= index)?;
        if mismatch.granted > mismatch.recorded {
            self.leases.clear();
        }
        Some(mismatch)
    }

    /// Queries a lease, and records a mismatch if its TTL is not the `recorded` one.
    async fn query(
        &mut self,
        primary: &MemberClients,
        recorded: RecordedLease,
    ) -> Result<(), Failure> {
        match primary.granted_ttl(recorded.id).await? {
            Some(granted) if granted == recorded.ttl => self.leases.clear(),
            Some(granted) if granted <= MIN_TTL_UPPER_BOUND => {
                self.mismatch = Some(TtlMismatch {
                    lease: recorded.id,
                    recorded: recorded.ttl,
                    granted,
                    committed: primary.committed().await?,
                });
            }
            // The lease has expired or was revoked, or its id was granted again.
            Some(_) | None => drop(self.leases.remove(&recorded)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks(granted: i64) -> TtlChecks {
        let mut checks = TtlChecks::default();
        checks.add([(1, 60), (2, 5), (3, 6), (4, 75)].map(|(id, ttl)| (LeaseId(id), ttl)));
        checks.mismatch =
            Some(TtlMismatch { lease: LeaseId(2), recorded: 5, granted, committed: RaftIndex(9) });
        checks
    }

    #[test]
    fn raised_ttl_settles_all_leases_once_the_log_confirms_it() {
        for (granted, left) in [(8, 0), (75, 0), (3, 3)] {
            let mut checks = checks(granted);
            checks.add([(LeaseId(4), 3600)]);
            assert_eq!(checks.confirmed(RaftIndex(8)), None);
            let found = checks.confirmed(RaftIndex(9)).map(|found| found.granted);
            assert_eq!((found, checks.leases.len()), (Some(granted), left));
        }
    }

    #[test]
    fn mismatch_is_dropped_when_the_lease_is_granted_again() {
        let mut checks = checks(8);
        checks.add([(LeaseId(2), 8)]);
        assert_eq!(checks.confirmed(RaftIndex(9)), None);
        let ttl_of = |id: LeaseId| [None, Some(60), Some(8), None].get(id.0 as usize).copied()?;
        assert_eq!(checks.shortest(ttl_of), Some(RecordedLease { ttl: 8, id: LeaseId(2) }));
        assert_eq!(checks.shortest(|_| None), None);
    }
}
