//! Recognises the keys of locks and elections. Each key is a candidate, and the candidate with the
//! lowest create revision holds the lock. Some libraries use the mod revision instead. Pure.
//!
//! # Source
//! * etcd `client/v3/concurrency`: `PREFIX/LEASE`, with the lease in hexadecimal.
//! * The class `Election` of Node's `etcd3`: `election/NAME/LEASE`, in decimal.
//! * Vitess `go/vt/topo/etcd2topo`, by mod revision: `PATH/locks/LEASE` and
//!   `PATH/elections/NAME/LEASE`, in decimal.
//! * etcd `client/v3/experimental/recipes/rwmutex.go`, by mod revision: `PREFIX/read/NANOSECONDS`
//!   and `PREFIX/write/NANOSECONDS`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ids::LeaseId;

/// The length of a Unix time in nanoseconds, from 2001 to 2286.
const NANOSECOND_DIGITS: usize = 19;

/// A move keeps the order of the keys in a directory that has at most this many. Each of them needs
/// a transaction of its own.
pub const ORDERED_KEYS_MAX: usize = 1_000;

/// A key's directory with the final slash, which may be empty, and its name.
pub fn split_key(key: &[u8]) -> (&[u8], &[u8]) {
    key.split_at(key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1))
}

/// What the keys of one queue share: their directory. A key without one is in no queue.
pub fn queue_of(key: &Bytes) -> Bytes {
    let (directory, _) = split_key(key);
    if directory.is_empty() { key.clone() } else { key.slice_ref(directory) }
}

/// The prefix that all candidates of the key's lock share. `None` if the key is no candidate.
pub fn lock_of(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    if lease.0 == 0 {
        return None;
    }
    let (lock, name) = split_key(key);
    // Go prints a negative number with a sign.
    let sign = if lease.0 < 0 { "-" } else { "" };
    let is_hexadecimal = name == format!("{sign}{:x}", lease.0.unsigned_abs()).as_bytes();
    // Service registries use decimal names too, and need no order.
    (is_hexadecimal || contains(lock, b"election/") && is_decimal(name, lease)).then_some(lock)
}

pub fn is_lock_key(key: &[u8], lease: LeaseId) -> bool {
    lock_of(key, lease).is_some()
}

/// A candidate of a lock whose waiters compare mod revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModOrderedCandidate<'a> {
    pub lock: &'a [u8],
    /// False for a reader, which shares the lock with other readers.
    pub is_exclusive: bool,
}

impl<'a> ModOrderedCandidate<'a> {
    /// `None` if the key, which has this lease, is no such candidate.
    pub fn of(key: &'a [u8], lease: LeaseId) -> Option<Self> {
        let (directory, name) = split_key(key);
        let (parent, kind) = split_key(directory.strip_suffix(b"/")?);
        if kind == b"read" || kind == b"write" {
            let is_time = name.len() == NANOSECOND_DIGITS && name.iter().all(u8::is_ascii_digit);
            return is_time.then_some(Self { lock: parent, is_exclusive: kind == b"write" });
        }
        let is_lock = kind == b"locks" || contains(parent, b"elections/");
        (is_lock && is_decimal(name, lease)).then_some(Self { lock: directory, is_exclusive: true })
    }
}

fn contains(path: &[u8], part: &[u8]) -> bool {
    path.windows(part.len()).any(|window| window == part)
}

fn is_decimal(name: &[u8], lease: LeaseId) -> bool {
    name == lease.0.to_string().as_bytes()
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
    fn a_decimal_name_is_a_candidate_only_in_an_election() {
        let lock = |key: &'static str| lock_of(key.as_bytes(), LeaseId(31));
        assert_eq!(lock("election/cron/31"), Some(&b"election/cron/"[..]));
        assert_eq!(lock("election/cron/32"), None);
        assert_eq!(lock("user.rpc/31"), None);
    }

    #[test]
    fn locks_that_queue_by_mod_revision_are_told_from_registries() {
        for (key, expected) in [
            ("/vitess/shards/0/locks/31", Some(("/vitess/shards/0/locks/", true))),
            ("/vitess/elections/vtorc/31", Some(("/vitess/elections/vtorc/", true))),
            ("/jobs/write/1799157000000000000", Some(("/jobs/", true))),
            ("/jobs/read/1799157000000000000", Some(("/jobs/", false))),
            ("/jobs/read/31", None),
            ("/app/locks/1f", None),
            ("election/cron/31", None),
            ("user.rpc/31", None),
            ("31", None),
        ] {
            let expected = expected.map(|(lock, is_exclusive): (&str, _)| ModOrderedCandidate {
                lock: lock.as_bytes(),
                is_exclusive,
            });
            assert_eq!(ModOrderedCandidate::of(key.as_bytes(), LeaseId(31)), expected, "{key}");
        }
    }

    #[test]
    fn a_round_has_one_candidate_of_each_lock() {
        let rounds = in_rounds(["a1", "a2", "b1", "a3", "c1", "b2"], |name| &name[..1]);
        assert_eq!(rounds, [&["a1", "b1", "c1"][..], &["a2", "b2"], &["a3"]]);
    }
}
