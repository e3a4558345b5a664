//! Computes the difference between a snapshot and the standby, in parts of bounded size and in key
//! order. New candidates of locks come first, in the order of their creation: with equal create
//! revisions, a waiter would take itself for the holder. It reads through a [`PageSource`]. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::lock_key::{in_rounds, is_lock_key, lock_of};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::resolve::{
    AuthChange, Change, Digest, KeyMeta, Lease, PrimaryState, ResolverSettings, Row, Value,
};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::bbolt::{self, PageSource};
use etcd_syncer_model::snapshot::{Contents, LiveKey, ValueAt, ValueReader};
use itertools::EitherOrBoth::{Both, Left, Right};
use itertools::Itertools as _;

/// Operations per part. Larger parts do not increase the standby's throughput.
pub(super) const OPS_MAX: usize = 1_000;
/// Keys compared per part, so that progress is reported even if nothing differs.
const COMPARED_MAX: usize = 50_000;
const LEASES_MAX: usize = 20_000;
/// Encoding overhead of a row in a request, in addition to its key (twice) and its value.
const ROW_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstallCounts {
    /// Revisions of the primary that were replayed individually.
    pub revisions: usize,
    /// Keys of the snapshot that were compared.
    pub compared: usize,
    pub puts: usize,
    pub deletes: usize,
    /// Keys that the standby already had with the same value, but different revisions.
    pub same_value: usize,
    pub value_bytes: u64,
}

/// What the standby has before a snapshot is installed.
#[derive(Clone, Copy)]
pub(super) struct Before<'a> {
    pub(super) state: &'a PrimaryState,
    /// The revision of that state, if it is known.
    pub(super) replicated: Option<Revision>,
    /// That state is from the snapshot's own history, unlike that of an old primary that rejoins.
    pub(super) is_followed: bool,
    pub(super) scope: &'a Scope,
}

impl Before<'_> {
    /// In another history, a different create revision does not show that the key was deleted. A
    /// lock needs its place among the candidates even then.
    pub(super) fn is_recreated(&self, live: &LiveKey<'_>) -> bool {
        self.replicated.is_some_and(|replicated| live.created > replicated)
            && (self.is_followed || is_lock_key(live.key, live.lease))
            && self.scope.contains(live.key)
            && self.state.key(live.key).is_some_and(|old| old.created != live.created)
    }

    /// True if the lock was created since the standby's state. A session that takes a lock again
    /// creates the same key again.
    fn is_new_lock(&self, live: &LiveKey<'_>) -> bool {
        is_lock_key(live.key, live.lease)
            && self.scope.contains(live.key)
            && (self.state.key(live.key).is_none() || self.is_recreated(live))
    }
}

pub(super) struct Diff<'a, S> {
    pub(super) source: &'a S,
    pub(super) contents: &'a Contents,
    pub(super) before: Before<'a>,
    pub(super) bytes_max: usize,
}

/// A new candidate of a lock, with its position among the snapshot's keys.
struct Candidate<'a> {
    position: usize,
    live: LiveKey<'a>,
}

/// Placeholder for a digest until the value is read.
const UNREAD: [u8; 16] = [0; 16];

impl<S: PageSource> Diff<'_, S> {
    /// Sends the new leases, the deletions of recreated keys, the new locks, and the other changed
    /// keys. A part may be empty. Returns the snapshot's state, for [`remaining_change`].
    pub(super) fn walk(
        &self,
        settings: ResolverSettings,
        tally: &mut InstallCounts,
        mut send: impl FnMut(Change, InstallCounts),
    ) -> Result<PrimaryState, bbolt::BboltError> {
        let locks = self.new_locks();
        let leases = new_leases(self.contents, self.before.state);
        for part in leases.split_until(&|part| part.leases.len() <= LEASES_MAX) {
            send(part, *tally);
        }
        let mut digests = vec![Digest::from_bytes(UNREAD); self.contents.keys.len()];
        for part in self.recreated_keys().split_until(&|part| part.deletes.len() <= OPS_MAX) {
            send(part, *tally);
        }
        self.send_locks(&locks, &mut digests, tally, &mut send)?;
        let mut position = 0;
        let live = self.contents.keys.iter();
        let mut pairs = live
            .merge_join_by(self.before.state.keys(), |live, (key, _)| live.key.cmp(key))
            .peekable();
        while pairs.peek().is_some() {
            let mut change = Change::default();
            let mut wanted = Vec::new();
            let mut bytes = 0;
            for pair in pairs.by_ref().take(COMPARED_MAX) {
                let is_in_snapshot = pair.has_left();
                match pair {
                    Right((key, _)) => {
                        bytes += ROW_BYTES + 2 * key.len();
                        tally.deletes += usize::from(self.before.scope.contains(key));
                        change.delete(KeyRange::single(&Bytes::copy_from_slice(key)));
                    }
                    Both(live, (_, old)) if self.is_same(old, &live) => {
                        digests[position] = old.digest
                    }
                    Both(..) | Left(_) if locks.contains(&position) => {}
                    Both(live, _) | Left(live) => {
                        bytes += self.put_bytes(&live);
                        wanted.push((live.value, position));
                    }
                }
                position += usize::from(is_in_snapshot);
                if change.deletes.len() + wanted.len() >= OPS_MAX || bytes >= self.bytes_max {
                    break;
                }
            }
            tally.compared = position;
            self.read(wanted, &mut change, &mut digests, tally)?;
            send(change, *tally);
        }
        let unread = Digest::from_bytes(UNREAD);
        Ok(self.contents.primary_state(settings, |position, _| {
            digests.get(position).copied().unwrap_or(unread)
        }))
    }

    /// The positions of the new locks among the snapshot's keys.
    fn new_locks(&self) -> BTreeSet<usize> {
        let keys = self.contents.keys.iter();
        keys.positions(|live| self.before.is_new_lock(&live)).collect()
    }

    /// Deletes the keys that were created again. With its old create revision, a key would still
    /// match the comparisons of its previous owner.
    fn recreated_keys(&self) -> Change {
        let keys = self.contents.keys.iter().filter(|live| self.before.is_recreated(live));
        Change::deleting(keys.map(|live| KeyRange::single(&Bytes::copy_from_slice(live.key))))
    }

    fn send_locks(
        &self,
        positions: &BTreeSet<usize>,
        digests: &mut [Digest],
        tally: &mut InstallCounts,
        send: &mut impl FnMut(Change, InstallCounts),
    ) -> Result<(), bbolt::BboltError> {
        let candidates = positions.iter().filter_map(|&position| {
            let live = self.contents.keys.get(position)?;
            Some(Candidate { position, live })
        });
        let mut candidates = Vec::from_iter(candidates);
        candidates.sort_by_key(|candidate| candidate.live.created);

        for round in in_rounds(candidates, |new| lock_of(new.live.key, new.live.lease)) {
            let largest = round.iter().map(|new| self.put_bytes(&new.live)).max();
            let part_len = self.bytes_max / largest.unwrap_or(ROW_BYTES);
            for part in round.chunks(part_len.clamp(1, OPS_MAX)) {
                let wanted = part.iter().map(|new| (new.live.value, new.position));
                let mut change = Change::default();
                self.read(wanted.collect(), &mut change, digests, tally)?;
                send(change, *tally);
            }
        }
        Ok(())
    }

    /// The size of a key's put and ledger row in a request.
    fn put_bytes(&self, live: &LiveKey<'_>) -> usize {
        let value_bytes = usize::try_from(live.value.bytes).unwrap_or(self.bytes_max);
        ROW_BYTES + 2 * live.key.len() + value_bytes
    }

    /// Compares metadata only: within one history, a key's revision identifies its value.
    fn is_same(&self, old: &KeyMeta, live: &LiveKey<'_>) -> bool {
        // After a restore from a backup, a key may refer to a lease that no longer exists.
        let leases = &self.contents.leases;
        let has_lease = leases.binary_search_by_key(&live.lease, |lease| lease.id);
        *old == live.meta(old.digest)
            && self.before.state.lease(old.lease).is_some() == has_lease.is_ok()
    }

    /// Reads the `wanted` values from the snapshot, and adds their rows to `change`.
    fn read(
        &self,
        wanted: Vec<(ValueAt, usize)>,
        change: &mut Change,
        digests: &mut [Digest],
        tally: &mut InstallCounts,
    ) -> Result<(), bbolt::BboltError> {
        let mut values = ValueReader::new(self.source, wanted);
        while let Some((position, value)) = values.next_value()? {
            let Some((live, digest)) =
                self.contents.keys.get(position).zip(digests.get_mut(position))
            else {
                continue;
            };
            *digest = self.before.state.digest_key().digest(value);
            let mut row = Row::from(live.meta(*digest));
            let in_scope = self.before.scope.contains(live.key);
            let has_value = self.before.state.key(live.key).map(|old| old.digest) == Some(*digest);
            if has_value && !self.before.is_recreated(&live) {
                tally.same_value += usize::from(in_scope);
            } else if in_scope {
                tally.puts += 1;
                tally.value_bytes += value.len() as u64;
                row.value = Some(Value::Given(Bytes::copy_from_slice(value)));
            }
            change.put(Bytes::copy_from_slice(live.key), row);
        }
        Ok(())
    }
}

/// The leases that are new or have a different TTL. They must be applied before their keys.
pub(super) fn new_leases(contents: &Contents, before: &PrimaryState) -> Change {
    let leases = contents.leases.iter().map(|lease| (lease.id, lease.ttl));
    Change::granting(leases.filter(|(id, ttl)| before.lease(*id).map(Lease::ttl) != Some(*ttl)))
}

/// The remaining difference: everything except keys and new leases.
pub(super) fn remaining_change(before: &PrimaryState, after: &PrimaryState) -> Change {
    let ended = before.leases().filter(|(id, _)| after.lease(*id).is_none());
    let auth = AuthChange::between(before.auth(), after.auth());
    Change {
        leases: ended.map(|(id, _)| (id, None)).collect(),
        auth: (before.auth() != after.auth()).then_some(auth),
        alarms: (before.alarms() != after.alarms()).then(|| after.alarms().clone()),
        ..after.without_keys_and_leases()
    }
}
