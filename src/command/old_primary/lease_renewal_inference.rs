//! Infers from the remaining TTLs on the old primary which leases clients still renew there. The
//! guard of the old primary and `rejoin` supply the observations. Pure.
//!
//! etcd reports whole seconds, so each observation bounds the expiry to about a second. A lease was
//! renewed if its earliest possible expiry is later than the latest possible expiry seen before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{LeaseId, Term};
use tokio::time::Instant;

/// A lease with a TTL of up to this many seconds could expire in the new primary before a renewal
/// is detected. Such a lease is renewed there for as long as it is alive on the old primary.
const SHORT_TTL: i64 = 6;
/// Observations per TTL. The resulting interval is clamped to the two limits below.
const OBSERVATIONS: u32 = 10;
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Each client gets time to renew its lease, which most clients do after a third of the TTL. Longer
/// TTLs than this are not waited for, because Kubernetes events have a TTL of an hour.
pub const AWAITED_TTL_MAX: i64 = 120;
/// How long a lease with a longer TTL is observed: some clients renew at a fixed interval.
const LONG_TTL_OBSERVED: Duration = Duration::from_secs(15);
/// The first observation of a lease cannot show whether a client has renewed it. Neither can the
/// first after a leader change, which resets every TTL. A renewal is then assumed, but at most this
/// many times in a row. Otherwise an old primary that keeps restarting would keep the locks of dead
/// clients alive.
const ASSUMED_RENEWALS_MAX: u8 = 2;
const SECOND: Duration = Duration::from_secs(1);

/// A response to `LeaseTimeToLive`.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    pub sent: Instant,
    pub received: Instant,
    /// In seconds, rounded towards zero. Negative once expired: a frozen cluster revokes nothing.
    pub remaining: i64,
    pub granted: i64,
    pub term: Term,
}

#[derive(Debug)]
pub struct RenewalDetector {
    /// For each lease, the number of assumed renewals since the last observed renewal.
    all: BTreeMap<LeaseId, u8>,
    /// The next observation of each lease that may be alive on the old primary.
    schedule: BTreeSet<(Instant, LeaseId)>,
    watched: BTreeMap<LeaseId, ObservedLease>,
    left_behind: BTreeSet<LeaseId>,
    /// Leases to renew in the new primary.
    owed: BTreeSet<LeaseId>,
    term: Option<Term>,
    is_suspended: bool,
}

#[derive(Clone, Copy, Debug)]
struct ObservedLease {
    due: Instant,
    /// Unless renewed, the lease expires before this time. `None` before the first observation.
    expires_by: Option<Instant>,
    /// A lease that is not renewed by this time counts as abandoned.
    abandoned_at: Option<Instant>,
}

impl ObservedLease {
    /// True while it is too early to tell whether a client renews the lease.
    fn is_early(&self, now: Instant) -> bool {
        self.abandoned_at.is_none_or(|at| now < at)
    }
}

impl RenewalDetector {
    pub fn new(all: Vec<LeaseId>) -> Self {
        Self {
            all: all.into_iter().map(|lease| (lease, 0)).collect(),
            schedule: BTreeSet::new(),
            watched: BTreeMap::new(),
            left_behind: BTreeSet::new(),
            owed: BTreeSet::new(),
            term: None,
            is_suspended: true,
        }
    }

    /// Called when the old primary becomes unreachable. Returns the leases that a client renews
    /// there or may renew, with the former first.
    pub fn suspend(&mut self, now: Instant) -> Vec<LeaseId> {
        let is_in_doubt = |lease: &&LeaseId| self.is_in_doubt(**lease, now);
        let others = self.all.keys().filter(|lease| !self.left_behind.contains(lease));
        let leases = self.left_behind.iter().chain(others.filter(is_in_doubt)).copied().collect();
        self.is_suspended = true;
        leases
    }

    /// The leases that a client renews on the old primary, and then those that one may renew.
    pub fn possibly_renewed(&self, now: Instant) -> impl Iterator<Item = LeaseId> {
        let undecided = self.all.iter().filter(move |(lease, assumed_renewals)| {
            self.is_in_doubt(**lease, now)
                && **assumed_renewals <= ASSUMED_RENEWALS_MAX
                && !self.left_behind.contains(lease)
        });
        self.left_behind.iter().chain(undecided.map(|(lease, _)| lease)).copied()
    }

    fn is_in_doubt(&self, lease: LeaseId, now: Instant) -> bool {
        self.is_suspended || self.watched.get(&lease).is_some_and(|observed| observed.is_early(now))
    }

    /// Stops counting a lease as left behind, until its next renewal is seen.
    pub fn forget_client(&mut self, lease: LeaseId) {
        self.left_behind.remove(&lease);
    }

    /// Forgets all expiry times. A new leader resets every lease to its full TTL, even an expired
    /// lease.
    fn restart(&mut self, now: Instant) {
        self.schedule.clear();
        for lease in Vec::from_iter(self.all.keys().copied()) {
            self.add(lease, now);
        }
        self.is_suspended = false;
    }

    pub fn has(&self, lease: LeaseId) -> bool {
        self.all.contains_key(&lease)
    }

    /// Schedules the first observation of a lease.
    pub fn add(&mut self, lease: LeaseId, now: Instant) {
        let unobserved = ObservedLease { due: now, expires_by: None, abandoned_at: None };
        self.all.entry(lease).or_default();
        self.watched.insert(lease, unobserved);
        self.schedule.insert((now, lease));
    }

    /// The leases to observe now, the most overdue first.
    pub fn due(&mut self, now: Instant, limit: usize) -> Vec<LeaseId> {
        if self.is_suspended {
            self.restart(now);
        }
        let due = self.schedule.iter().take_while(|(due, _)| *due <= now);
        due.take(limit).map(|(_, lease)| *lease).collect()
    }

    /// `seen` is `None` if the lease does not exist on the old primary.
    pub fn observe(&mut self, lease: LeaseId, seen: Option<Observation>) {
        if let Some(seen) = seen
            && self.term.replace(seen.term).is_some_and(|term| term != seen.term)
        {
            self.restart(seen.received);
        }
        let Some(before) = self.watched.remove(&lease) else {
            return;
        };
        self.schedule.remove(&(before.due, lease));
        let Some(seen) = seen.filter(|seen| seen.remaining >= 0) else {
            self.left_behind.remove(&lease);
            return;
        };
        let remaining = seconds(seen.remaining.min(seen.granted));
        let latest = seen.received + remaining + SECOND;
        // A remaining TTL of 0 is also reported for up to a second after the expiry.
        let is_later = |by: Instant| seen.remaining > 0 && seen.sent + remaining > by;
        let assumed_renewals = self.all.entry(lease).or_default();
        let mut is_owed = seen.granted <= SHORT_TTL && seen.remaining > 0;
        let expires_by = match before.expires_by {
            Some(by) if !is_later(by) && seen.remaining <= seen.granted => by.min(latest),
            earlier => {
                is_owed = true;
                // A remaining TTL above the granted TTL is caused by a new leader, not by a client.
                if earlier.is_none() {
                    *assumed_renewals = assumed_renewals.saturating_add(1);
                } else if seen.remaining <= seen.granted {
                    *assumed_renewals = 0;
                    self.left_behind.insert(lease);
                }
                latest
            }
        };
        if is_owed && *assumed_renewals <= ASSUMED_RENEWALS_MAX {
            self.owed.insert(lease);
        }
        let interval = (seconds(seen.granted) / OBSERVATIONS).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let awaited = if seen.granted <= AWAITED_TTL_MAX {
            seconds(seen.granted) / 2 + interval + 2 * SECOND
        } else {
            LONG_TTL_OBSERVED
        };
        let watched = ObservedLease {
            due: seen.sent + interval,
            expires_by: Some(expires_by),
            abandoned_at: before.abandoned_at.or(Some(seen.received + awaited)),
        };
        self.schedule.insert((watched.due, lease));
        self.watched.insert(lease, watched);
    }

    /// The leases to renew in the new primary.
    pub fn owed(&self) -> Vec<LeaseId> {
        self.owed.iter().copied().collect()
    }

    pub fn clear_pending(&mut self) {
        self.owed.clear();
    }

    /// True from the first renewal seen on the old primary until the lease expires there.
    pub fn is_left_behind(&self, lease: LeaseId) -> bool {
        self.left_behind.contains(&lease)
    }

    pub fn left_behind(&self) -> usize {
        self.left_behind.len()
    }

    /// True while a client renews a lease on the old primary, or it is too early to tell.
    pub fn needs_guard(&self, now: Instant) -> bool {
        let is_early = |lease: &ObservedLease| lease.is_early(now);
        self.is_suspended || !self.left_behind.is_empty() || self.watched.values().any(is_early)
    }
}

/// etcd's maximum lease TTL is 9,000,000,000 s.
pub fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.clamp(0, 9_000_000_000).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: LeaseId = LeaseId(7);
    const STEP_MS: i64 = 50;

    /// One lease on both clusters. Times are milliseconds since the new primary opened to clients.
    struct Simulation {
        start: Instant,
        renewals: RenewalDetector,
        ttl: i64,
        term: Term,
        now: i64,
        old_expiry: i64,
        new_expiry: i64,
    }

    impl Simulation {
        /// The client last renewed the lease `age` ms before the new primary opened.
        fn new(ttl: i64, age: i64) -> Self {
            let start = Instant::now();
            Self {
                start,
                renewals: RenewalDetector::new(vec![LEASE]),
                ttl,
                term: Term(2),
                // The guard starts shortly after the new primary opens.
                now: 300,
                old_expiry: ttl * 1_000 - age,
                new_expiry: ttl * 1_000,
            }
        }

        fn at(&self, ms: i64) -> Instant {
            self.start + Duration::from_millis(ms.unsigned_abs())
        }

        fn step(&mut self) {
            self.now += STEP_MS;
            let sent = self.at(self.now);
            for lease in self.renewals.due(sent, 10) {
                let seen = Observation {
                    sent,
                    received: self.at(self.now + 40),
                    remaining: (self.old_expiry - self.now - 20) / 1_000,
                    granted: self.ttl,
                    term: self.term,
                };
                self.renewals.observe(lease, Some(seen));
            }
            if !self.renewals.owed().is_empty() && self.new_expiry > self.now {
                self.new_expiry = self.now + self.ttl * 1_000;
            }
            self.renewals.clear_pending();
        }
    }

    #[test]
    fn a_lease_renewed_on_the_old_primary_never_expires_in_the_new_one() {
        for ttl in (2..=20).chain([30, 60, 300]) {
            for period in [100, ttl * 1_000 / 3, ttl * 1_000 / 2] {
                for age in (0..8).map(|eighth| period * eighth / 8) {
                    let mut simulation = Simulation::new(ttl, age);
                    let mut next = period - age;
                    while simulation.now < ttl * 5_000 {
                        while next <= simulation.now {
                            simulation.old_expiry = next + ttl * 1_000;
                            next += period;
                        }
                        simulation.step();
                        assert!(
                            simulation.renewals.needs_guard(simulation.at(simulation.now))
                                || ttl > AWAITED_TTL_MAX
                        );
                        let margin = simulation.new_expiry - simulation.now;
                        assert!(margin >= 1_000, "{ttl} s, every {period} ms, {age}: {margin}");
                    }
                    assert!(simulation.renewals.is_left_behind(LEASE), "{ttl} {period} {age}");
                }
            }
        }
    }

    #[test]
    fn a_lease_that_nobody_renews_expires_and_is_not_reported() {
        for ttl in (2..=20).chain([60]) {
            for age in (0..10).map(|tenth| ttl * 100 * tenth) {
                let mut simulation = Simulation::new(ttl, age);
                while simulation.now < ttl * 2_000 + 2_000 {
                    simulation.step();
                    assert_eq!(simulation.renewals.left_behind(), 0, "{ttl} {age}");
                }
                let limit = if ttl <= SHORT_TTL { 2 * ttl } else { ttl + 1 };
                assert!(simulation.new_expiry <= limit * 1_000, "{ttl} {age}");
                assert!(!simulation.renewals.needs_guard(simulation.at(simulation.now)));
            }
        }
    }

    #[test]
    fn a_leader_change_is_not_mistaken_for_a_renewal() {
        let mut simulation = Simulation::new(60, 0);
        while simulation.now < 20_000 {
            simulation.step();
        }
        simulation.term = Term(3);
        simulation.old_expiry = simulation.now + 61_000;
        while simulation.now < 70_000 {
            simulation.step();
            assert_eq!(simulation.renewals.left_behind(), 0);
        }
        assert!(simulation.new_expiry + 1_000 >= simulation.old_expiry);
        assert!(!simulation.renewals.needs_guard(simulation.at(simulation.now)), "it is abandoned");
    }

    #[test]
    fn repeated_leader_changes_do_not_keep_a_dead_lease_alive() {
        for ttl in [4, 12] {
            let mut simulation = Simulation::new(ttl, 0);
            while simulation.now < 60_000 {
                if simulation.now % 3_000 == 0 {
                    simulation.term = Term(simulation.term.0 + 1);
                    simulation.old_expiry = simulation.now + ttl * 1_000 + 1_000;
                }
                simulation.step();
            }
            assert!(simulation.new_expiry <= 6_000 + ttl * 1_000, "{ttl}");
        }
    }

    #[test]
    fn an_outage_does_not_hide_a_known_client() {
        let mut simulation = Simulation::new(10, 0);
        while !simulation.renewals.is_left_behind(LEASE) {
            simulation.old_expiry = simulation.now + 10_000;
            simulation.step();
        }
        assert_eq!(simulation.renewals.suspend(simulation.at(60_000)), [LEASE]);
        assert_eq!(simulation.renewals.left_behind(), 1);
        simulation.renewals.forget_client(LEASE);
        assert_eq!(simulation.renewals.left_behind(), 0);
    }
}
