//! Plans a reconstruction: the puts and deletions that give each key of an aligned standby the
//! primary's create revision, mod revision and version, without the primary's history. Pure.
//!
//! The primary needed a revision for each of those puts too, so they fit between the standby's
//! revision and the snapshot's. Only a key whose revision the standby has already passed is *late*:
//! it is written as soon as possible, and its revisions count as merged.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::snapshot::{LiveKey, LiveKeys};
use itertools::EitherOrBoth::{Both, Left, Right};
use itertools::Itertools as _;

use super::diff::{Before, OPS_MAX};
use super::timetable::{Timetable, Wanted};
use crate::standby::KeyRevisions;

/// The most that the late keys add to one revision.
const LATE: Share = Share { keys: OPS_MAX, bytes: 256 << 10 };
/// The most that one group of keys adds to a revision with its earlier versions.
const GROUP: Share = Share { keys: 256, bytes: 256 << 10 };

/// A key as the standby stores it. The ledger does not know how many earlier versions it has.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredKey {
    pub(super) revisions: KeyRevisions,
    pub(super) value_bytes: u64,
}

/// By the keys' names on the primary.
pub(super) type StoredKeys = BTreeMap<Bytes, StoredKey>;

#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedKey {
    /// The key's position among the snapshot's keys.
    pub(super) position: usize,
    pub(super) timetable: Timetable,
    /// The size of the value that each earlier version stores.
    pub(super) earlier_bytes: u64,
    pub(super) is_created: bool,
    /// The key ends with the primary's three numbers, unless it is late and needs another value.
    pub(super) is_exact: bool,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) keys: Vec<PlannedKey>,
    pub(super) deletions: BTreeMap<Revision, BTreeSet<Bytes>>,
    /// Some late keys have found no revision, and are left to the difference.
    pub(super) is_incomplete: bool,
}

impl Plan {
    pub(super) fn deletes_exactly(&self, revision: Revision, keys: &BTreeSet<Bytes>) -> bool {
        self.deletions.get(&revision).into_iter().flatten().eq(keys)
    }
}

/// A standby at revision `from`, which is to have `keys` at revision `to`.
#[derive(Clone, Copy)]
pub(super) struct Gap<'a> {
    pub(super) from: Revision,
    pub(super) to: Revision,
    pub(super) before: Before<'a>,
    pub(super) keys: &'a LiveKeys,
    /// The keys that the primary's revision `to` deleted. A watch can start at that revision.
    pub(super) last_deleted: &'a BTreeSet<Bytes>,
    /// No client reads the standby yet, so earlier versions need no value.
    pub(super) is_first_copy: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Share {
    keys: usize,
    bytes: u64,
}

/// Numbers consecutive shares of keys.
#[derive(Debug, Default)]
struct Shares {
    number: i64,
    used: Share,
}

impl Shares {
    /// The number of the share that takes a key of this size.
    fn add(&mut self, bytes: u64, limit: Share) -> i64 {
        let used = self.used;
        if used.keys == limit.keys || used.keys > 0 && used.bytes + bytes > limit.bytes {
            *self = Self { number: self.number + 1, used: Share::default() };
        }
        self.used = Share { keys: self.used.keys + 1, bytes: self.used.bytes + bytes };
        self.number
    }
}

impl<'a> Gap<'a> {
    /// The keys that the standby lacks or has in another state, with their positions.
    pub(super) fn changed(self) -> impl Iterator<Item = (usize, LiveKey<'a>)> {
        self.keys.iter().enumerate().filter(move |(_, live)| {
            self.before.state.key(live.key).is_none_or(|old| *old != live.meta(old.digest))
        })
    }

    /// `stored` has those of the [changed](Self::changed) keys that exist in the standby.
    pub(super) fn plan(self, stored: &StoredKeys) -> Plan {
        let mut plan = Plan::default();
        self.delete_absent_keys(&mut plan);
        let mut late = Shares::default();
        let mut groups = Shares::default();
        // Late keys keep their order of creation as far as they get different revisions.
        for (position, live) in self.changed().sorted_by_key(|(_, live)| live.created) {
            let stored = stored.get(live.key);
            let Some(wanted) = self.wanted(&live, stored, &mut late) else {
                plan.is_incomplete = true;
                continue;
            };
            if wanted.is_created && stored.is_some() {
                let deleted = plan.deletions.entry(Revision(wanted.first.0 - 1)).or_default();
                deleted.insert(Bytes::copy_from_slice(live.key));
            }
            let kept = stored.filter(|_| !wanted.is_created);
            let earlier_bytes = match kept {
                Some(stored) => stored.value_bytes,
                None if self.is_first_copy => 0,
                None => live.value.bytes.into(),
            };
            let group = match wanted.possible_puts() - i64::from(wanted.is_created) {
                ..=1 => 0,
                _ => groups.add(live.key.len() as u64 + earlier_bytes, GROUP),
            };
            let created = kept.map_or(wanted.first, |stored| stored.revisions.created);
            let is_exact = (created, wanted.last, wanted.possible_puts())
                == (live.created, live.modified, wanted.puts);
            // A ledger that a comparison by value has written lacks the standby's revisions.
            let has_numbers = kept.is_some_and(|stored| {
                let KeyRevisions { created, modified, version } = stored.revisions;
                (created, modified, version) == (live.created, live.modified, live.version)
            });
            plan.keys.push(PlannedKey {
                position,
                timetable: Timetable::new(wanted, group),
                earlier_bytes,
                is_created: wanted.is_created,
                is_exact: is_exact || has_numbers || !self.before.scope.contains(live.key),
            });
        }
        plan
    }

    /// The puts of a key. `None` if it is late, and no revision is left for it.
    fn wanted(
        self,
        live: &LiveKey<'_>,
        stored: Option<&StoredKey>,
        late: &mut Shares,
    ) -> Option<Wanted> {
        let is_recreated =
            stored.is_some() && (live.created > self.from || self.before.is_recreated(live));
        let is_written = self.before.scope.contains(live.key);
        let is_created = is_written && (stored.is_none() || is_recreated);
        let mut earliest = self.from.0 + 1 + i64::from(is_recreated);
        if (if is_created { live.created } else { live.modified }).0 < earliest {
            let value_bytes = if is_written { live.value.bytes.into() } else { 0 };
            earliest += late.add(2 * live.key.len() as u64 + value_bytes, LATE);
        }
        let first = Revision(if is_created { earliest.max(live.created.0) } else { earliest });
        let puts = match stored {
            _ if !is_written => 1,
            Some(stored) if !is_created => live.version - stored.revisions.version,
            Some(_) | None => live.version,
        };
        let last = live.modified.max(first);
        (last <= self.to).then_some(Wanted { first, last, is_created, puts })
    }

    /// Deletes the keys that the primary no longer has, as early as possible.
    fn delete_absent_keys(self, plan: &mut Plan) {
        let old = self.before.state.keys().map(|(key, _)| key);
        let pairs = old.merge_join_by(self.keys.iter(), |key, live| (*key).cmp(live.key));
        let mut shares = Shares::default();
        for pair in pairs {
            let key = match pair {
                Left(key) => Bytes::copy_from_slice(key),
                Both(..) | Right(_) => continue,
            };
            let revision = if self.last_deleted.contains(&key) {
                self.to.0
            } else {
                let share = shares.add(3 * key.len() as u64, LATE);
                (self.from.0 + 1 + share).min(self.to.0 - 1).max(self.from.0 + 1)
            };
            plan.deletions.entry(Revision(revision)).or_default().insert(key);
        }
    }
}
