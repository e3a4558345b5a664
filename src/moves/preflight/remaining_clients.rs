//! Finds the clients that still renew a lease on the old primary. The guard repeats their renewals
//! in the new primary only until `rejoin` or `remove`. Neither cluster is changed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::old_primary::identity_and_leases::observe_leases;
use etcd_syncer_command::old_primary::lease_renewal_inference::{
    AWAITED_TTL_MAX, Observation, RenewalDetector,
};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Cluster;
use itertools::Itertools as _;
use tokio::time::{Instant, sleep};

const POLL_EVERY: Duration = Duration::from_secs(1);
/// How long a lease is observed whose renewal is not awaited, such as that of a Kubernetes event.
const LONG_TTL_SILENCE: i64 = 5;
/// Long enough for a lease of [`AWAITED_TTL_MAX`] to miss a renewal. Each election resets the
/// leases, and would prolong the observation.
const OBSERVED_MAX: Duration = Duration::from_secs(50);
const LEASES_NAMED: usize = 10;

/// Leases, each with a key by which an operator can recognise its client, if it has one.
pub(crate) type ClientLeases = BTreeMap<LeaseId, Option<Bytes>>;

/// What the leases show about clients, as sentences.
pub(crate) struct Renewals {
    /// Names the leases that were renewed.
    pub(crate) found: Option<String>,
    /// Counts the leases that are not yet due for a renewal.
    pub(crate) undecided: Option<String>,
}

/// Observes the leases until each was renewed or has missed a renewal, unless its TTL is too long.
pub(crate) async fn find_renewals(old: &Cluster, leases: &ClientLeases) -> Result<Renewals, Fatal> {
    let began = Instant::now();
    let mut detector = RenewalDetector::new(leases.keys().copied().collect());
    let mut due = detector.due(began, usize::MAX);
    let mut waits = BTreeMap::new();
    while !due.is_empty() && began.elapsed() < OBSERVED_MAX {
        let observed = observe_leases(old, &due)
            .await
            .map_err(|failure| old.fatal("read the leases of", &failure))?;
        for (lease, seen) in std::mem::take(&mut due).into_iter().zip(observed) {
            detector.observe(lease, seen);
            let wait = seen.and_then(|seen| seconds_until_missed(seen.granted, seen.remaining));
            waits.insert(lease, wait);
            if wait.is_some() && seen.is_some_and(is_awaited) && !detector.is_left_behind(lease) {
                due.push(lease);
            }
        }
        if !due.is_empty() {
            sleep(POLL_EVERY).await;
        }
    }
    let names =
        leases.iter().filter(|(lease, _)| detector.is_left_behind(**lease)).map(|(lease, key)| {
            match key {
                Some(key) => format!("lease {lease} with key {}", key.in_quotes()),
                None => format!("lease {lease} without keys"),
            }
        });
    let count = detector.left_behind();
    let found = (count > 0).then(|| {
        let names = names.take(LEASES_NAMED).join(", ");
        format!("clients still renew {} on the old primary: {names}", pluralize(count, "lease"))
    });
    let waits = Vec::from_iter(waits.into_values().flatten());
    let undecided = waits.iter().max().map(|seconds| {
        format!(
            "clients may still renew {} on the old primary, which shows within {}",
            pluralize(waits.len(), "lease"),
            humantime::format_duration(Duration::from_secs(seconds.unsigned_abs()))
        )
    });
    Ok(Renewals { found, undecided })
}

fn is_awaited(seen: Observation) -> bool {
    seen.granted <= AWAITED_TTL_MAX || seen.granted - seen.remaining <= LONG_TTL_SILENCE
}

/// The time until a lease has missed a renewal. etcd's clients renew it after a third of its TTL.
fn seconds_until_missed(granted: i64, remaining: i64) -> Option<i64> {
    let silence_max = (granted / 2 + 2).min(granted / 3 + 5);
    let left = silence_max + 1 - (granted - remaining);
    (remaining >= 0 && left > 0).then_some(left)
}

/// The leases with keys in `scope`, each with the first of those keys.
pub(crate) fn leases_in_scope(state: &PrimaryState, scope: &Scope) -> ClientLeases {
    let leases = state.leases().filter_map(|(id, lease)| {
        let key = lease.keys().find(|key| scope.contains(key))?;
        Some((id, Some(Bytes::copy_from_slice(key))))
    });
    leases.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_undecided_until_a_third_of_its_ttl_has_passed() {
        assert_eq!(seconds_until_missed(60, 34), None);
        assert_eq!(seconds_until_missed(90, 64), Some(10));
        assert_eq!(seconds_until_missed(90, 54), None);
        assert_eq!(seconds_until_missed(900, 894), Some(300));
        assert_eq!(seconds_until_missed(900, -1), None);
    }
}
