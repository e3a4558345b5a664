//! Sends changes of users concurrently only while the standby keeps up.
//!
//! Hashing a new user's password occupies one CPU of the standby, for about 60 ms by default. If
//! concurrent changes share a slow CPU, they all time out together, and so does every retry.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::standby::Failure;

pub(super) const USERS_AT_ONCE: usize = 4;
/// A change of a role hashes nothing.
pub(super) const ROLES_AT_ONCE: usize = 64;
/// After a faster wave, twice as many changes still finish well within their timeout.
const FAST_WAVE: Duration = Duration::from_millis(500);

/// Returns one result for each call. Sends nothing more once a response is missing, because the
/// standby may still be hashing.
pub(super) async fn send_in_waves<'a, C, F: Future<Output = Result<(), Failure>>>(
    calls: &'a [C],
    concurrent_max: usize,
    send: impl Fn(&'a C) -> F,
) -> Vec<Result<(), Failure>> {
    let mut results = Vec::new();
    let mut concurrent = 1;
    while results.len() < calls.len() {
        let started = Instant::now();
        let wave = join_all(calls[results.len()..].iter().take(concurrent).map(&send)).await;
        let is_unanswered = wave.iter().any(|result| matches!(result, Err(Failure::Unknown(_))));
        results.extend(wave);
        if is_unanswered {
            let unsent = Failure::NotApplied("an earlier change got no response".into());
            results.resize(calls.len(), Err(unsent));
        }
        concurrent =
            if started.elapsed() < FAST_WAVE { concurrent_max.min(2 * concurrent) } else { 1 };
    }
    results
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{sleep, timeout};

    use super::*;

    /// Adds 11 users to a standby with this many CPUs. Returns the successes and the milliseconds.
    async fn add_users(hash_millis: u64, cpus: u64) -> (usize, u128) {
        let started = Instant::now();
        let hashing = &Cell::new(0_u64);
        let results = send_in_waves(&[(); 11], USERS_AT_ONCE, |()| {
            hashing.set(hashing.get() + 1);
            async move {
                let takes = Duration::from_millis(hash_millis * hashing.get().div_ceil(cpus));
                let result = timeout(Duration::from_secs(5), sleep(takes)).await;
                hashing.set(hashing.get() - 1);
                result.map_err(|_| Failure::Unknown("timeout".into()))
            }
        });
        (results.await.iter().flatten().count(), started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_standby_gets_one_change_at_a_time() {
        assert_eq!(add_users(60, 4).await, (11, 240));
        assert_eq!(add_users(2_000, 1).await, (11, 22_000));
        assert_eq!(add_users(6_000, 1).await, (0, 5_000));
    }
}
