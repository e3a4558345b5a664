//! Recognises the keys of etcd's locks and elections. Each key is a candidate, and the candidate
//! with the lowest create revision holds the lock. Pure.
//!
//! # Source
//! etcd `client/v3/concurrency`: a session's key is `PREFIX/LEASE`, with the lease in hexadecimal.

use std::collections::BTreeMap;

use super::ids::LeaseId;

/// The prefix that all candidates of the key's lock share. `None` if the key is no candidate.
pub fn lock_of(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    if lease.0 == 0 {
        return None;
    }
    // Go prints a negative number with a sign.
    let sign = if lease.0 < 0 { "-" } else { "" };
    let name = format!("{sign}{:x}", lease.0.unsigned_abs());
    let lock = key.strip_suffix(name.as_bytes())?;
    (lock.is_empty() || lock.ends_with(b"/")).then_some(lock)
}

pub fn is_lock_key(key: &[u8], lease: LeaseId) -> bool {
    lock_of(key, lease).is_some()
}

/// Distributes candidates over the fewest rounds in which no lock occurs twice. Each lock's
/// candidates keep their order, so creating one round per revision keeps the lock's holder.
pub fn in_rounds<T, L: Ord>(
    candidates: impl IntoIterator<Item = T>,
    lock: impl Fn(&T) -> L,
) -> Vec<Vec<T>> {
    let mut rounds: Vec<Vec<T>> = Vec::new();
    let mut counts = BTreeMap::<L, usize>::new();
    for candidate in candidates {
        let earlier = counts.entry(lock(&candidate)).or_default();
        match rounds.get_mut(*earlier) {
            Some(round) => round.push(candidate),
            None => rounds.push(vec![candidate]),
        }
        *earlier += 1;
    }
    rounds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_is_named_after_its_lease() {
        let lock = |key: &'static str, lease| lock_of(key.as_bytes(), LeaseId(lease));
        assert_eq!(lock("/locks/a/1f", 31), Some(&b"/locks/a/"[..]));
        assert_eq!(lock("/locks/a/-1f", -31), Some(&b"/locks/a/"[..]));
        assert_eq!(lock("/locks/a/11f", 31), None);
        assert_eq!(lock("/locks/a/1f", 32), None);
        assert_eq!(lock("/locks/a/0", 0), None);
    }

    #[test]
    fn a_round_has_one_candidate_of_each_lock() {
        let rounds = in_rounds(["a1", "a2", "b1", "a3", "c1", "b2"], |name| &name[..1]);
        assert_eq!(rounds, [&["a1", "b1", "c1"][..], &["a2", "b2"], &["a3"]]);
    }
}
