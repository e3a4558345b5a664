//! Grants the primary's leases in the standby, and keeps them alive until the clients have moved
//! there. Used by promotion and switchover.
//!
//! A switchover grants them while the primary still accepts writes, so that the write downtime does
//! not depend on the number of leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::text::message;
use itertools::Itertools as _;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::standby::{Failure, Leases};

/// Grants between two rounds of renewals; they take about 0.4 s.
const GRANTS_AT_ONCE: usize = 4_096;
/// Attempts while another process grants the same leases.
const PASSES_MAX: usize = 5;
/// How often to check which leases are due for renewal.
const RENEW_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The leases being kept alive, with the times of their last renewal. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct LeaseKeeper(Arc<Mutex<RenewalSchedule>>);

/// The renewal state of each lease. Pure; the time is an argument.
#[derive(Debug, Default)]
struct RenewalSchedule {
    kept: BTreeMap<LeaseId, Renewed>,
    /// The leases that ended for lack of a renewal, and were not granted again.
    expired: BTreeSet<LeaseId>,
    /// The leases that exist, but went without a renewal for their TTL. They may have expired with
    /// their keys, and been granted again by another stream or command.
    renewed_late: BTreeSet<LeaseId>,
}

#[derive(Clone, Copy, Debug)]
struct Renewed {
    ttl: Duration,
    /// `None` if another process renewed the lease last.
    at: Option<Instant>,
}

impl Renewed {
    fn due_at(&self) -> Option<Instant> {
        self.at.map(|at| at + self.ttl / 3)
    }
}

impl RenewalSchedule {
    /// The leases with a third of their TTL elapsed, which is when etcd's client renews. The most
    /// overdue come first.
    fn due(&self, now: Instant) -> Vec<LeaseId> {
        let all = self.kept.iter().map(|(id, renewed)| (renewed.due_at(), renewed.ttl, *id));
        let due = all.filter(|(due_at, ..)| due_at.is_none_or(|due_at| due_at <= now));
        due.sorted_unstable().map(|(_, _, id)| id).collect()
    }

    /// True if the lease is kept with this TTL. It is not if the primary has since granted the same
    /// id with a different TTL.
    fn has(&self, lease: LeaseId, ttl: i64) -> bool {
        let kept = self.kept.get(&lease);
        kept.is_some_and(|kept| kept.ttl.as_secs() == ttl.unsigned_abs())
    }

    fn note(&mut self, lease: LeaseId, ttl: i64, at: Option<Instant>) {
        let ttl = Duration::from_secs(ttl.unsigned_abs());
        self.expired.remove(&lease);
        self.kept.insert(lease, Renewed { ttl, at });
    }

    /// Records the results of the renewals that were sent and answered at these times.
    fn renewed(&mut self, leases: &[LeaseId], ttls: &[Option<i64>], sent: Instant, now: Instant) {
        for (lease, ttl) in leases.iter().zip(ttls) {
            match (ttl, self.kept.get_mut(lease)) {
                (Some(_), Some(renewed)) => {
                    if renewed.at.is_some_and(|at| at + renewed.ttl <= now) {
                        self.renewed_late.insert(*lease);
                    }
                    renewed.at = Some(sent);
                }
                (None, Some(renewed)) => {
                    // A lease that ends within its TTL was revoked by its client.
                    if renewed.at.is_none_or(|at| at + renewed.ttl <= now) {
                        self.expired.insert(*lease);
                    }
                    self.kept.remove(lease);
                }
                (_, None) => {}
            }
        }
    }
}

impl LeaseKeeper {
    pub fn count(&self) -> usize {
        self.0.lock().kept.len()
    }

    /// The leases being kept alive, those with the shortest TTL first.
    pub(super) fn leases(&self) -> Vec<LeaseId> {
        let schedule = self.0.lock();
        let leases = schedule.kept.iter().sorted_by_key(|(_, renewed)| renewed.ttl);
        leases.map(|(lease, _)| *lease).collect()
    }

    pub(super) fn expired(&self) -> BTreeSet<LeaseId> {
        self.0.lock().expired.clone()
    }

    /// The leases that may have lost their keys since the last call.
    pub(super) fn take_renewed_late(&self) -> BTreeSet<LeaseId> {
        std::mem::take(&mut self.0.lock().renewed_late)
    }

    /// Starts keeping existing leases alive, whose last renewal time is unknown.
    pub fn adopt(&self, leases: impl IntoIterator<Item = (LeaseId, i64)>) {
        let mut schedule = self.0.lock();
        for (lease, ttl) in leases {
            schedule.note(lease, ttl, None);
        }
    }

    /// The leases of `wanted` that are not kept yet.
    pub fn missing(&self, wanted: &BTreeMap<LeaseId, i64>) -> Vec<(LeaseId, i64)> {
        let schedule = self.0.lock();
        let leases = wanted.iter().map(|(lease, ttl)| (*lease, *ttl));
        leases.filter(|(lease, ttl)| !schedule.has(*lease, *ttl)).collect()
    }

    /// The kept leases for which `exists` is false: they have ended on the primary.
    pub fn ended(&self, exists: impl Fn(LeaseId) -> bool) -> Vec<LeaseId> {
        let schedule = self.0.lock();
        let kept = schedule.kept.keys().copied();
        kept.filter(|lease| !exists(*lease)).collect()
    }

    /// Stops keeping the leases, and revokes those without keys. Each revoke is sent once.
    pub async fn revoke_part<S: Leases>(
        &self,
        standby: &mut S,
        part: &[LeaseId],
    ) -> Result<(), Failure> {
        for lease in part {
            self.0.lock().kept.remove(lease);
        }
        standby.revoke_without_keys(part.to_vec()).await
    }

    /// Grants leases, and keeps them alive. Returns false if one already existed, which is left to
    /// [`Self::grant`].
    pub async fn grant_part<S: Leases>(
        &self,
        standby: &mut S,
        part: &[(LeaseId, i64)],
    ) -> Result<bool, Failure> {
        let sent = Instant::now();
        let mut are_new = Ok(true);
        for (&(lease, ttl), result) in part.iter().zip(standby.grant(part).await) {
            match result {
                Ok(()) => self.0.lock().note(lease, ttl, Some(sent)),
                Err(Failure::AlreadyDone(_)) => are_new = are_new.and(Ok(false)),
                Err(failure) => are_new = are_new.and(Err(failure)),
            }
        }
        are_new
    }

    /// Ensures that the standby has the `wanted` leases with their TTLs in seconds. Returns the
    /// other leases in the standby.
    ///
    /// # Errors
    /// The first failure. Repeating the call resumes the work.
    pub async fn grant<S: Leases>(
        &self,
        standby: &mut S,
        wanted: &BTreeMap<LeaseId, i64>,
    ) -> Result<BTreeSet<LeaseId>, Failure> {
        // Another process may grant one of the leases first. The next pass adopts or replaces it.
        for _ in 0..PASSES_MAX {
            if let Some(others) = self.grant_missing(standby, wanted).await? {
                return Ok(others);
            }
        }
        Err(Failure::NotApplied(message![
            "another instance grants the same leases",
            hint = "stop older etcd-syncer instances of this stream"
        ]))
    }

    /// One pass of [`Self::grant`]. `None` if another process granted one of the leases first.
    async fn grant_missing<S: Leases>(
        &self,
        standby: &mut S,
        wanted: &BTreeMap<LeaseId, i64>,
    ) -> Result<Option<BTreeSet<LeaseId>>, Failure> {
        let mut is_complete = true;
        let mut existing: BTreeSet<LeaseId> = standby.list_leases().await?.into_iter().collect();
        let unknown: Vec<LeaseId> = {
            let mut schedule = self.0.lock();
            schedule.kept.retain(|lease, _| existing.contains(lease));
            let known = wanted.iter().filter(|(id, _)| existing.contains(id));
            let unknown = known.filter(|(id, ttl)| !schedule.has(**id, **ttl));
            unknown.map(|(id, _)| *id).collect()
        };
        for lease in self.adopt_or_revoke(standby, wanted, &unknown).await? {
            existing.remove(&lease);
        }
        // Leases left by an interrupted command may be about to expire with their keys.
        self.renew(standby).await?;
        let mut missing: Vec<(LeaseId, i64)> = wanted
            .iter()
            .filter(|(id, _)| !existing.contains(id))
            .map(|(id, ttl)| (*id, *ttl))
            .collect();
        // Grant the shortest TTLs last, because they expire first.
        missing.sort_by_key(|(id, ttl)| (std::cmp::Reverse(*ttl), *id));
        for part in missing.chunks(GRANTS_AT_ONCE) {
            is_complete &= self.grant_part(standby, part).await?;
            self.renew(standby).await?;
        }
        existing.retain(|lease| !wanted.contains_key(lease));
        Ok(is_complete.then_some(existing))
    }

    /// Examines existing leases that have a wanted id but are not being kept. A lease without keys
    /// and with a different TTL is from an earlier grant or an older release, and is revoked. A
    /// lease with keys is shared with another stream's clients, which chose the same id. Returns
    /// the leases that no longer exist.
    async fn adopt_or_revoke<S: Leases>(
        &self,
        standby: &mut S,
        wanted: &BTreeMap<LeaseId, i64>,
        unknown: &[LeaseId],
    ) -> Result<Vec<LeaseId>, Failure> {
        let found = standby.query_leases(unknown).await?;
        let mut ended = Vec::new();
        for (lease, found) in unknown.iter().zip(found) {
            let ttl = wanted.get(lease).copied().unwrap_or_default();
            match found {
                Some(found) if found.has_keys || found.ttl == ttl => {
                    self.0.lock().note(*lease, ttl, None);
                }
                Some(_) | None => ended.push(*lease),
            }
        }
        standby.revoke(&ended).await?;
        Ok(ended)
    }

    /// Renews the leases that are due.
    pub async fn renew<S: Leases>(&self, standby: &mut S) -> Result<(), Failure> {
        let now = Instant::now();
        let due = self.0.lock().due(now);
        if due.is_empty() {
            return Ok(());
        }
        let ttls = standby.renew(&due).await?;
        self.0.lock().renewed(&due, &ttls, now, Instant::now());
        Ok(())
    }

    /// Keeps renewing the leases until a request fails.
    pub async fn keep_alive<S: Leases>(&self, standby: &mut S) -> Failure {
        loop {
            if let Err(failure) = self.renew(standby).await {
                return failure;
            }
            tokio::time::sleep(RENEW_CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_renewed_after_a_third_of_their_ttl() {
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let mut schedule = RenewalSchedule::default();
        let [short, long, unknown] = [1, 2, 3].map(LeaseId);
        schedule.note(short, 6, Some(now));
        schedule.note(long, 60, Some(now));
        assert_eq!(schedule.due(at(1)), []);
        schedule.note(unknown, 60, None);
        assert_eq!(schedule.due(at(2)), [unknown, short]);
        assert_eq!(schedule.due(at(20)), [unknown, short, long]);
        schedule.renewed(&[unknown, short], &[None, Some(6)], at(20), at(20));
        assert_eq!(schedule.renewed_late, [short].into());
        assert_eq!(schedule.due(at(21)), [long]);
        assert_eq!(schedule.due(at(22)), [long, short]);
        schedule.renewed(&[long, short], &[None, None], at(22), at(26));
        assert_eq!(schedule.expired, [short, unknown].into(), "the other was revoked");
    }
}
