//! Tracks the primary's state for the watch source, and turns watched revisions and poll results
//! into numbered updates for the replica. Pure.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision, Term};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, RecordedSource};
use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin};
use etcd_syncer_model::pipeline::resolve::{Change, Digest, KeyMeta, Position, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;

use super::events::RevisionEvents;
use super::leases::{KnownLeases, Ttls, UNKNOWN_TTL, change_from_poll, is_keyless, known_in};
use super::packed_keys::{KeyState, PackedKeys};

const LEASES_PER_UPDATE: usize = 5_000;
const USERS_PER_UPDATE: usize = 200;
/// The fingerprint of a revision whose events were not seen.
const UNSEEN: Fingerprint = Fingerprint(0);

/// Returns a lower bound of the primary's raft index minus its revision, if the checkpoint's
/// history can be trusted.
pub(super) fn index_lead(checkpoint: &Checkpoint) -> Option<i64> {
    match checkpoint.source {
        _ if checkpoint.is_by_content() || checkpoint.resync => None,
        RecordedSource::Watch(lead) => lead,
        RecordedSource::Raft if checkpoint.index.0 > 1 => {
            Some(checkpoint.index.0.cast_signed() - checkpoint.revision.0)
        }
        RecordedSource::Raft | RecordedSource::ZooKeeper(_) => None,
    }
}

/// Splits the change from a poll into small parts, because the replica never splits a numbered
/// update.
pub fn split_change(change: Change) -> Vec<Change> {
    let fits = |part: &Change| {
        part.leases.len() <= LEASES_PER_UPDATE
            && part.auth.as_ref().is_none_or(|auth| auth.count() <= USERS_PER_UPDATE)
    };
    change.split_until(&fits)
}

/// Returns an update with the next index and the same revision as `after`.
pub fn next_update(after: Position, fingerprint: Option<Fingerprint>, change: Change) -> Update {
    let position = Position { index: after.index.next(), ..after };
    Update::new(UpdateOrigin::Entry(Term(0), fingerprint.unwrap_or(UNSEEN)), position, change)
}

/// The primary's state after the last update that was sent. The replica's state cannot be used
/// instead: it lags by the backlog, and the primary may have compacted that revision.
///
/// The mirror exists in addition to the replica's state, so it keeps only what the watch needs, in
/// packed form.
pub struct Mirror {
    /// The position, users and roles, without keys and leases.
    pub(super) keyless: PrimaryState,
    pub(super) keys: PackedKeys,
    pub(super) leases: KnownLeases,
    fingerprint: Fingerprint,
}

fn key_state(meta: &KeyMeta, is_attached: bool) -> KeyState {
    KeyState {
        created: meta.created,
        modified: meta.modified,
        version: meta.version,
        lease: meta.lease,
        is_attached,
        checksum: checksum(meta.digest),
    }
}

pub(super) fn checksum(digest: Digest) -> u32 {
    let [a, b, c, d, ..] = digest.to_bytes();
    u32::from_be_bytes([a, b, c, d])
}

impl Mirror {
    pub fn new(state: &PrimaryState, fingerprint: Option<Fingerprint>) -> Self {
        let mut keyless = PrimaryState::new(state.settings().clone(), state.position());
        keyless.restore_auth(state.auth().clone());
        let keys = PackedKeys::from_sorted(state.keys().map(|(key, meta)| {
            let lease = state.lease(meta.lease);
            let is_attached = lease.is_some_and(|lease| lease.has_key(key));
            (key, key_state(meta, is_attached))
        }));
        Self { keyless, keys, leases: known_in(state), fingerprint: fingerprint.unwrap_or(UNSEEN) }
    }

    pub(super) fn position(&self) -> Position {
        self.keyless.position()
    }

    pub(super) fn revision(&self) -> Revision {
        self.position().revision
    }

    /// True if the resent events of the last revision match the mirror. Keys out of scope may be
    /// missing from the mirror, because the user may have lacked permission to read them earlier.
    pub(super) fn matches_last_revision(&self, group: &RevisionEvents, scope: &Scope) -> bool {
        let change =
            self.net_effect(group.events.iter().filter(|event| scope.contains(&event.key)));
        let is_same = [UNSEEN, group.fingerprint()].contains(&self.fingerprint);
        is_same
            && change.deletes.iter().all(|range| self.keys.range(range).next().is_none())
            && change.puts.iter().all(|(key, row)| {
                let is_same = |known: KeyState| known == key_state(&row.meta, known.is_attached);
                self.keys.get(key).is_some_and(is_same)
            })
    }

    /// Applies the next revision and returns its update. `ttls` has the primary's responses for the
    /// leases that `possibly_keyless` returned.
    pub(super) fn advance(
        &mut self,
        group: &RevisionEvents,
        ttls: &Ttls,
        sees_all_keys: bool,
    ) -> Update {
        let mut change = self.net_effect(&group.events);
        for id in change.puts.values().map(|row| row.meta.lease) {
            if id.0 != 0 && is_keyless(&self.leases, id) {
                let known = self.leases.get(&id).map(|lease| lease.ttl);
                let ttl = ttls.get(&id).copied().flatten().unwrap_or(UNKNOWN_TTL);
                change.leases.extend((known != Some(ttl)).then_some((id, Some(ttl))));
            }
        }
        let previous = group.events.iter().filter_map(|event| self.keys.get(&event.key));
        let ended: BTreeSet<LeaseId> =
            previous.map(|meta| meta.lease).filter(|id| ttls.get(id) == Some(&None)).collect();
        let is_merged = group.revision.0 != self.revision().0 + 1;
        self.keyless.restore_position(Position { revision: group.revision, ..self.position() });
        self.fingerprint = if sees_all_keys { group.fingerprint() } else { UNSEEN };
        let mut update = self.update(change);
        let ended =
            change_from_poll(&self.leases, ended.into_iter().map(|id| (id, None)).collect());
        self.apply(&ended);
        update.change.merge(&ended);
        Update { is_merged, ..update }
    }

    /// Applies a change that creates no revision, and returns its update.
    pub(super) fn update(&mut self, change: Change) -> Update {
        let update = next_update(self.position(), Some(self.fingerprint), change);
        self.apply(&update.change);
        self.keyless.restore_position(update.position);
        update
    }

    /// Applies the change from a poll, and returns an update for each of its parts.
    pub(super) fn updates(&mut self, change: Change) -> Vec<Update> {
        let parts = split_change(change).into_iter().filter(|part| !part.is_empty());
        parts.map(|part| self.update(part)).collect()
    }

    /// The equivalent of [`PrimaryState::apply`]. A lease is removed only when it has no keys.
    fn apply(&mut self, change: &Change) {
        for range in change.deletes.iter() {
            let keys: Vec<_> = self.keys.range(range).collect();
            for (key, _) in keys {
                self.set_key(&key, None);
            }
        }
        for (id, ttl) in &change.leases {
            match ttl {
                Some(ttl) => self.leases.entry(*id).or_default().ttl = *ttl,
                None => drop(self.leases.remove(id)),
            }
        }
        for (key, row) in &change.puts {
            self.set_key(key, Some(&row.meta));
        }
        if change.auth.is_some() {
            self.keyless.apply(&Change { auth: change.auth.clone(), ..Change::default() });
        }
    }

    fn set_key(&mut self, key: &[u8], meta: Option<&KeyMeta>) {
        let new = meta.map(|meta| {
            let lease = self.leases.get_mut(&meta.lease);
            let is_attached = lease.is_some();
            if let Some(lease) = lease {
                lease.keys += 1;
            }
            key_state(meta, is_attached)
        });
        if let Some(old) = self.keys.set(key, new).filter(|old| old.is_attached)
            && let Some(lease) = self.leases.get_mut(&old.lease)
        {
            lease.keys -= 1;
        }
    }

    /// Records a compaction, which is sent with the next update. A separate update could cost an
    /// aligned standby a revision.
    pub(super) fn compact(&mut self, compact_revision: Revision) {
        self.keyless.restore_position(Position { compact_revision, ..self.position() });
    }

    fn net_effect<'a>(&self, events: impl IntoIterator<Item = &'a KeyValue>) -> Change {
        Change::of_events(events, self.keyless.digest_key())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use etcd_syncer_base::etcd::range::KeyRange;
    use etcd_syncer_model::pipeline::resolve::{DigestKey, ResolverSettings, Rules};

    use super::*;
    use crate::watch::leases::{possibly_keyless, to_poll};

    const LEASE: LeaseId = LeaseId(7);

    fn empty() -> PrimaryState {
        let settings = ResolverSettings {
            digest_key: DigestKey::new(&[1; 32]),
            lease_ttl_min: 2,
            rules: Rules::newest(),
            voters: 1,
        };
        PrimaryState::new(settings, Position::START)
    }

    fn mirror() -> Mirror {
        Mirror::new(&empty(), None)
    }

    /// A revision that creates a key with `LEASE`, or deletes the key.
    fn group(revision: i64, key: &'static str, value: Option<&'static str>) -> RevisionEvents {
        let deletion = KeyValue { key: key.into(), mod_revision: revision, ..KeyValue::default() };
        let event = match value {
            Some(value) => KeyValue {
                create_revision: revision,
                version: 1,
                value: value.into(),
                lease: LEASE.0,
                ..deletion
            },
            None => deletion,
        };
        RevisionEvents { revision: Revision(revision), events: vec![event] }
    }

    #[test]
    fn other_events_in_the_last_revision_are_not_recognised() {
        let mut mirror = mirror();
        mirror.advance(&group(2, "a", Some("v")), &Ttls::new(), true);
        assert!(mirror.matches_last_revision(&group(2, "a", Some("v")), &Scope::all()));
        for (key, value) in [("a", Some("w")), ("a", None), ("b", Some("v")), ("b", None)] {
            assert!(
                !mirror.matches_last_revision(&group(2, key, value), &Scope::all()),
                "{key} {value:?}"
            );
        }
    }

    /// Starts with a key whose lease does not exist, and occasionally rebuilds the mirror from the
    /// state.
    #[test]
    fn mirror_matches_a_state_that_applies_its_updates() {
        for seed in 0..50 {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let mut state = empty();
            state.apply(&mirror().net_effect(&group(1, "a", Some("v")).events));
            let mut mirror = Mirror::new(&state, None);
            for revision in 2..100 {
                let key = ["a", "b", "c", "d"][rng.usize(..4)];
                let mut next = group(revision, key, rng.bool().then_some("v"));
                next.events[0].lease *= rng.i64(0..3);
                let ttls = Ttls::from([(LEASE, rng.bool().then_some(5))]);
                let poll = mirror.update(change_from_poll(&mirror.leases, ttls.clone()));
                for update in [poll, mirror.advance(&next, &ttls, false)] {
                    state.apply(&update.change);
                    state.restore_position(update.position);
                }
                let rebuilt = Mirror::new(&state, None);
                let all = KeyRange::from(Bytes::new());
                assert!(mirror.keys.range(&all).eq(rebuilt.keys.range(&all)));
                assert_eq!(mirror.leases, rebuilt.leases, "seed {seed}");
                assert!(rebuilt.matches_last_revision(&next, &Scope::all()));
                if let Some(value) = next.events.iter_mut().find(|event| event.version > 0) {
                    value.value = "other".into();
                    assert!(!rebuilt.matches_last_revision(&next, &Scope::all()));
                }
                if rng.u8(..10) == 0 {
                    mirror = rebuilt;
                }
            }
        }
    }

    #[test]
    fn an_id_that_is_granted_again_gets_its_new_ttl() {
        let mut mirror = mirror();
        mirror.advance(&group(2, "a", Some("v")), &[(LEASE, Some(10))].into(), true);
        assert_eq!(possibly_keyless(&mirror.keys, &mirror.leases, &[group(3, "b", Some("v"))]), []);
        let again = [group(3, "a", None), group(4, "a", Some("v"))];
        assert_eq!(possibly_keyless(&mirror.keys, &mirror.leases, &again), [LEASE]);
        for group in &again {
            mirror.advance(group, &[(LEASE, Some(20))].into(), true);
        }
        assert_eq!(mirror.leases[&LEASE].ttl, 20);
        assert!(
            change_from_poll(&mirror.leases, [(LEASE, Some(10))].into()).is_empty(),
            "a late answer"
        );
        let ended = mirror.advance(&group(5, "a", None), &[(LEASE, None)].into(), true);
        assert_eq!(ended.change.leases, [(LEASE, None)].into());
    }

    #[test]
    fn an_unknown_ttl_is_queried_again() {
        let mut mirror = mirror();
        mirror.advance(&group(2, "a", Some("v")), &Ttls::new(), true);
        assert_eq!(to_poll(&mirror.leases, &[LEASE]), [LEASE]);
        assert!(
            change_from_poll(&mirror.leases, [(LEASE, None)].into()).is_empty(),
            "it still has a key"
        );
        mirror.update(change_from_poll(&mirror.leases, [(LEASE, Some(5))].into()));
        assert_eq!(to_poll(&mirror.leases, &[LEASE, LeaseId(8)]), [LeaseId(8)]);
    }
}
