//! Tests that a ledger written while the state keeps changing loads as exactly that state.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::etcd::range::KeyRange;
use proptest::prelude::*;

use super::envelope::{self, Kind};
use super::*;
use crate::ledger::checkpoint::LedgerExtent;
use crate::pipeline::reserved;
use crate::pipeline::resolve::{
    Alarms, AuthChange, Change, DigestKey, KeyMeta, Layers, Login, Password, Permission, Position,
    PrimaryState, ResolverSettings, Role, Rules, StaleUser, StaleUsers, User, Version,
};
use crate::pipeline::scope::Scope;

const STREAM: &str = "s";

fn settings() -> ResolverSettings {
    ResolverSettings {
        digest_key: DigestKey::new(&[7; 32]),
        lease_ttl_min: 2,
        rules: Rules::of(Version::new(3, 5, 33)).unwrap(),
        voters: 1,
    }
}

fn position(revision: i64) -> Position {
    Position {
        index: RaftIndex(u64::try_from(revision).unwrap()),
        revision: Revision(revision),
        compact_revision: Revision(3),
    }
}

/// The change of one entry. Few keys and leases are used, so that changes collide.
#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8),
    Delete(u8, u8),
    Grant(u8),
    Revoke(u8),
    User(u8, Option<u8>),
    Alarm(bool),
}

/// The standby's ledger records and the state that they should describe.
struct World {
    state: PrimaryState,
    ledger: Ledger,
    records: BTreeMap<Bytes, Bytes>,
    revision: i64,
    durable: RaftIndex,
    /// Changes that are resolved but not yet written.
    queue: Vec<(RaftIndex, Change)>,
    /// The last load of `assert_loads`, which the next one resumes.
    earlier: Cell<Option<Loaded>>,
}

impl World {
    fn new() -> Self {
        let state = PrimaryState::new(settings(), position(3));
        let ledger = Ledger::new(STREAM, None, state.digest_key());
        Self {
            state,
            ledger,
            records: BTreeMap::new(),
            revision: 3,
            durable: position(3).index,
            queue: Vec::new(),
            earlier: Cell::default(),
        }
    }

    /// The change that the resolver would report for a step, if any.
    fn delta(&self, change: &Step) -> Option<Change> {
        let mut delta = Change::default();
        let lease = |id: u8| LeaseId(i64::from(id));
        match change {
            Step::Put(key, id) => {
                let id =
                    if self.state.lease(lease(*id)).is_some() { lease(*id) } else { LeaseId(0) };
                let meta = KeyMeta {
                    created: Revision(self.revision / 2),
                    modified: Revision(self.revision),
                    version: i64::from(*key),
                    lease: id,
                    digest: self.state.digest_key().digest(&self.revision.to_le_bytes()),
                };
                delta.put(name(*key), meta.into());
                delta.reputs.push((Revision(self.revision), name(*key)));
            }
            Step::Delete(from, to) => {
                delta.delete(KeyRange::between(name(*from), name(*to))?);
            }
            Step::Grant(id) => {
                self.state.lease(lease(*id)).is_none().then_some(())?;
                delta.leases.insert(lease(*id), Some(i64::from(*id) * 10));
            }
            Step::Revoke(id) => {
                let attached = self.state.lease(lease(*id))?.keys();
                let attached = attached.map(Bytes::copy_from_slice);
                delta.deletes = attached.map(|key| KeyRange::single(&key)).collect();
                delta.leases.insert(lease(*id), None);
            }
            Step::User(user, password) => {
                let user_now = password.map(|password| User {
                    password: Password::Digest([password; 16]),
                    login: Login::Password,
                    roles: vec!["r".to_owned(); usize::from(password % 3)],
                });
                let role = Role::restored(
                    vec![Permission { kind: 2, key: name(*user), range_end: Bytes::new() }],
                    BTreeSet::from([name(*user)]),
                );
                let former = StaleUser { is_behind: true, is_visible: user % 2 == 0 };
                delta.auth = Some(AuthChange {
                    toggles: false,
                    enabled: user % 2 == 0,
                    revision: self.state.auth().revision() + 1,
                    users: BTreeMap::from([(format!("u{user}"), user_now)]),
                    roles: BTreeMap::from([(format!("r{user}"), password.map(|_| role))]),
                    stale_users: StaleUsers {
                        users: BTreeMap::from([(format!("f{user}"), former)]),
                        first: (user % 3 > 0).then(|| format!("f{user}")),
                    },
                });
            }
            Step::Alarm(raised) => {
                delta.alarms = Some(Alarms {
                    raised: BTreeSet::from_iter(raised.then_some((MemberId(9), 1))),
                    online: raised.then_some(Layers { auth: true, capped: false, corrupt: true }),
                    restarts_seen: *raised,
                });
            }
        }
        Some(delta)
    }

    /// Resolves an entry, which puts the state ahead of the written records.
    fn resolve(&mut self, change: &Step) {
        self.revision += 1;
        let Some(delta) = self.delta(change) else {
            return;
        };
        self.state.apply(&delta);
        self.state.restore_position(position(self.revision));
        self.queue.push((self.state.position().index, delta));
    }

    /// Writes the first `count` queued entries as one batch, optionally with a maintenance step.
    fn write(&mut self, count: usize, with_step: bool) {
        let mut journal = Change::default();
        let mut index = self.durable;
        for (at, delta) in self.queue.drain(..count.min(self.queue.len())) {
            journal.merge(&delta);
            index = at;
        }
        self.durable = index;
        let delta = journal;
        let mut record = self.ledger.plan_writes(&delta, self.state.digest_key());
        // A record may exceed the change's estimated size only by its header and column overhead.
        let is_weighed =
            delta.auth.is_none() && delta.alarms.is_none() && !self.ledger.is_in_group();
        let bytes: usize = record.puts.iter().map(|(_, record)| record.len()).sum();
        let weight = delta.size(&Scope::all()).bytes;
        assert!(!is_weighed || bytes <= weight + 64, "{bytes} for {weight}");
        if with_step {
            self.ledger.add_step(&mut record, &self.state, index);
        }
        self.store(record);
    }

    /// Writes the first `count` queued entries as part of a group. If `is_replaced`, a new instance
    /// then takes over by loading the ledger.
    fn write_group(&mut self, count: usize, with_step: bool, is_replaced: bool) {
        let changes = self.queue.iter().map(|(_, change)| change);
        let Some(group) = self.ledger.group(changes, self.state.digest_key()) else {
            return;
        };
        let written: Vec<_> = self.queue.drain(..count.min(group.changes())).collect();
        for (index, change) in written {
            let mut record = self.ledger.plan_group_writes(&group, &change);
            if with_step {
                self.ledger.add_step(&mut record, &self.state, index);
            }
            self.durable = index;
            self.store(record);
        }
        if self.queue.is_empty() {
            self.assert_loads();
        }
        if is_replaced {
            self.ledger = self.load().unwrap().ledger;
            self.ledger.set_sizes(LedgerSizes { chunk_bytes: 1, ..LedgerSizes::default() });
        }
    }

    fn store(&mut self, record: LedgerWrites) {
        self.records.extend(record.puts.iter().cloned());
        if let Some(range) = &record.delete {
            self.records.retain(|key, _| !range.contains(key));
        }
        self.ledger.mark_written(record);
    }

    fn write_all(&mut self) {
        self.write(usize::MAX, false);
    }

    fn load(&self) -> Result<Loaded, LedgerDamage> {
        self.load_after(None)
    }

    fn load_after(&self, earlier: Option<Loaded>) -> Result<Loaded, LedgerDamage> {
        let place = self.ledger.extent().clone();
        let loader = Loader::new(STREAM, place, settings(), self.state.position());
        let mut loader = earlier.into_iter().fold(loader, Loader::resuming);
        while let Some(key) = loader.next_key() {
            let record = self.records.get(&key).cloned();
            loader.read(&key, &record.ok_or(LedgerDamage::Missing(key.clone()))?)?;
        }
        loader.finish()
    }

    fn assert_loads(&self) {
        let [whole, resumed] = [self.load(), self.load_after(self.earlier.take())];
        assert_eq!(whole.as_ref().unwrap().ledger.bytes(), self.ledger.bytes());
        for loaded in [whole, resumed].map(Result::unwrap) {
            assert_same(&loaded.state, &self.state);
            assert_eq!(loaded.ledger.extent(), self.ledger.extent());
            self.earlier.set(Some(loaded));
        }
    }
}

fn assert_same(loaded: &PrimaryState, state: &PrimaryState) {
    assert!(loaded.keys().eq(state.keys()), "keys differ");
    assert!(loaded.leases().eq(state.leases()), "leases differ");
    assert_eq!(loaded.auth(), state.auth());
    assert_eq!(loaded.alarms(), state.alarms());
    let reputs = |state: &PrimaryState| {
        let all = state.reputs().flat_map(|(revision, keys)| {
            keys.map(move |key| (revision, key.to_vec())).collect::<Vec<_>>()
        });
        all.collect::<Vec<_>>()
    };
    assert_eq!(reputs(loaded), reputs(state));
}

fn name(key: u8) -> Bytes {
    format!("/registry/{key:03}").into()
}

fn any_change() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..12_u8, 0..4_u8).prop_map(|(key, lease)| Step::Put(key, lease)),
        2 => (0..12_u8, 0..12_u8).prop_map(|(from, to)| Step::Delete(from, to)),
        2 => (1..4_u8).prop_map(Step::Grant),
        2 => (1..4_u8).prop_map(Step::Revoke),
        1 => (0..3_u8, proptest::option::of(0..9_u8)).prop_map(|(u, p)| Step::User(u, p)),
        1 => any::<bool>().prop_map(Step::Alarm),
    ]
}

#[derive(Clone, Debug)]
enum Act {
    Resolve(Step),
    /// The number of entries, and whether to add a maintenance step.
    Write(usize, bool),
    /// Like `Write` but as a group, and whether a new instance takes over afterwards.
    Group(usize, bool, bool),
    Rebase,
}

proptest! {
    /// Covers arbitrary interleavings of batches, groups, chunks and the start of a new base.
    #[test]
    fn loaded_state_equals_the_written_state(acts in prop::collection::vec(prop_oneof![
        6 => any_change().prop_map(Act::Resolve),
        6 => (0..6_usize, any::<bool>()).prop_map(|(count, step)| Act::Write(count, step)),
        3 => (1..6_usize, any::<[bool; 2]>())
            .prop_map(|(count, [step, new])| Act::Group(count, step, new)),
        1 => Just(Act::Rebase),
    ], 0..120)) {
        let mut world = World::new();
        world.ledger.set_sizes(LedgerSizes { chunk_bytes: 1, ..LedgerSizes::default() });
        for act in acts {
            match act {
                Act::Resolve(change) => world.resolve(&change),
                Act::Write(count, with_step) => {
                    world.write(count, with_step);
                    if world.queue.is_empty() {
                        world.assert_loads();
                    }
                }
                Act::Group(count, step, is_replaced) => world.write_group(count, step, is_replaced),
                Act::Rebase => world.ledger.begin_rebase(),
            }
        }
        world.write_all();
        world.assert_loads();
        while world.ledger.has_step() {
            world.write(0, true);
            world.assert_loads();
        }
        // Only the live records remain, and the groups that preceded the live journals.
        let place = world.ledger.extent();
        for number in place.first_journal..place.next_journal {
            world.records.remove(&reserved::ledger_group(STREAM, number));
        }
        let journals = place.next_journal - place.first_journal;
        let counted = u64::from(place.base_chunks) + journals;
        prop_assert_eq!(u64::try_from(world.records.len()).unwrap(), counted);
    }

    #[test]
    fn truncated_or_corrupt_record_is_detected(
        at in any::<prop::sample::Index>(),
        bit in 0..8_u32,
        cut in any::<bool>(),
    ) {
        let mut world = World::new();
        let user = Step::User(0, Some(1));
        for change in [Step::Grant(1), Step::Put(1, 1), Step::Put(2, 0), user] {
            world.resolve(&change);
        }
        world.write_all();
        let key = world.records.keys().next().unwrap().clone();
        let mut record = world.records.get(&key).unwrap().to_vec();
        let at = at.index(record.len());
        if cut {
            record.truncate(at);
        } else {
            record[at] ^= 1 << bit;
        }
        world.records.insert(key, record.into());
        prop_assert!(matches!(world.load(), Err(LedgerDamage::Record(..))));
    }

    /// Records with a valid checksum and an arbitrary body.
    #[test]
    fn arbitrary_body_does_not_panic(body in prop::collection::vec(any::<u8>(), 0..300)) {
        let kind = Kind::Journal { number: 3 };
        let opened = envelope::open(kind, &envelope::seal(kind, &body));
        prop_assert_eq!(opened.as_ref(), Ok(&body));
        let _decoded = change_codec::decode(&body);
    }

    /// Valid bodies in which a few bytes are then changed.
    #[test]
    fn mutated_body_does_not_panic(
        changes in prop::collection::vec(any_change(), 1..20),
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut world = World::new();
        for change in &changes {
            world.resolve(change);
        }
        let mut journal = Change::default();
        world.queue.iter().for_each(|(_, delta)| journal.merge(delta));
        let delta = journal;
        let users = Some(BTreeSet::from(["u1".to_owned(), "u2".to_owned()]));
        let mut body = change_codec::encode(&delta, users.as_ref(), world.state.digest_key());
        let expected = change_codec::DecodedRecord { change: delta, unreplicated_passwords: users };
        prop_assert_eq!(change_codec::decode(&body), Ok(expected));
        if !body.is_empty() {
            for (at, byte) in flips {
                let at = at.index(body.len());
                body[at] = byte;
            }
        }
        if let Ok(decoded) = change_codec::decode(&body) {
            world.state.apply(&decoded.change);
        }
    }
}

#[test]
fn a_resumed_load_does_not_read_a_new_base() {
    let mut world = World::new();
    world.resolve(&Step::Put(1, 0));
    world.write_all();
    world.ledger.begin_rebase();
    let earlier = world.load().unwrap();
    while world.ledger.has_step() {
        world.resolve(&Step::Put(2, 0));
        world.write(1, true);
    }
    let bases = reserved::ledger_bases(STREAM);
    world.records.retain(|key, _| !bases.contains(key));
    assert!(world.load().is_err());
    assert_same(&world.load_after(Some(earlier)).unwrap().state, &world.state);
}

#[test]
fn missing_or_misplaced_record_is_reported_by_key() {
    let mut world = World::new();
    for key in 0..3 {
        world.resolve(&Step::Put(key, 0));
        world.write_all();
    }
    let middle = reserved::ledger_journal(STREAM, 1);
    let kept = world.records.remove(&middle).unwrap();
    assert_eq!(world.load().unwrap_err(), LedgerDamage::Missing(middle.clone()));
    let other = world.records.get(&reserved::ledger_journal(STREAM, 2)).unwrap().clone();
    world.records.insert(middle.clone(), other);
    assert_eq!(
        world.load().unwrap_err(),
        LedgerDamage::Record(middle.clone(), RecordError::Misplaced)
    );
    world.records.insert(middle, kept);
    world.assert_loads();
}

#[test]
fn a_hash_or_password_is_not_in_the_ledger() {
    let secret = |text: &'static str| etcd_syncer_base::etcd::secret::Secret::new(text);
    let user = |password| Some(User { password, login: Login::Password, roles: Vec::new() });
    let auth = AuthChange {
        toggles: false,
        enabled: true,
        revision: 5,
        users: BTreeMap::from([
            ("a".to_owned(), user(Password::Hash(secret("$2a$10$hashhash")))),
            ("b".to_owned(), user(Password::Clear(secret("hunter2hunter2")))),
        ]),
        roles: BTreeMap::new(),
        stale_users: StaleUsers::default(),
    };
    let delta = Change { auth: Some(auth), ..Change::default() };
    let body = change_codec::encode(&delta, None, &settings().digest_key);
    for shown in ["hashhash", "hunter2"] {
        assert!(!body.windows(shown.len()).any(|window| window == shown.as_bytes()));
    }
    let auth = change_codec::decode(&body).unwrap().change.auth.unwrap();
    let is_digest = |user: &Option<User>| {
        let password = user.as_ref().map(|user| &user.password);
        matches!(password, Some(Password::Digest(_)))
    };
    assert!(auth.users.values().all(is_digest), "{auth:?}");
}

#[test]
fn initial_ledger_of_a_seed_loads_as_the_state() {
    let mut world = World::new();
    world.resolve(&Step::Grant(1));
    for key in 0..12 {
        world.resolve(&Step::Put(key, key % 2));
    }
    world.resolve(&Step::User(1, Some(4)));
    world.resolve(&Step::Alarm(true));
    let (records, place) = initial_ledger(STREAM, &world.state);
    let mut loader = Loader::new(STREAM, place.clone(), settings(), world.state.position());
    for (key, record) in &records {
        loader.read(key, record).unwrap();
    }
    let loaded = loader.finish().unwrap();
    assert_same(&loaded.state, &world.state);
    assert_eq!(*loaded.ledger.extent(), place);
}

#[test]
fn new_ledger_has_an_empty_extent() {
    let world = World::new();
    assert_eq!(*world.ledger.extent(), LedgerExtent::empty([7; 32]));
    world.assert_loads();
}
