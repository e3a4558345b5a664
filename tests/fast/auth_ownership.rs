//! A seeded property test of a shared standby: two primaries and a resident change the same few
//! users and roles at random, while streams fall behind, are interrupted, restart and are promoted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_fakes::auth_model::{Model, SYNCER_USER, StoredPassword};
use etcd_syncer_model::pipeline::plan::auth::{
    AuthCall, FirstPassword, KnownPasswords, Name, Names, Neighbour, Neighbours, NewPassword,
    Owners, ReconcileOptions, Share, StandbyLogin, Tenant, UserSelection, Version, WriteAccess,
    reconcile,
};
use etcd_syncer_model::pipeline::resolve::{
    AuthState, DigestKey, Login, Password, Permission, Role, User,
};
use etcd_syncer_model::pipeline::scope::{Prefixes, Scope};
use etcd_syncer_replica::StoredOptions;
use fastrand::Rng;

use super::auth_transitions::store_of;

const RESIDENT: usize = usize::MAX;
const STEPS: usize = 150;

struct Stream {
    name: String,
    primary: usize,
    scope: Scope,
    selection: UserSelection,
    /// The place in the primary's history that the stream has received.
    at: usize,
    applied: Version,
    given: KnownPasswords,
    is_interrupted: bool,
    is_promoted: bool,
}

struct World {
    rng: Rng,
    histories: [Vec<AuthState>; 2],
    streams: Vec<Stream>,
    standby: Model,
    owners: Owners,
    /// Who has created each name in the standby: a primary, or `RESIDENT`.
    creators: BTreeMap<Name, usize>,
    /// Names that a promotion has left to the resident, even if they do not exist.
    released: Names,
    /// The auth revision from which each primary's stream last changed a name.
    written: BTreeMap<(usize, Name), u64>,
}

fn permission(prefix: &str) -> Permission {
    Permission {
        kind: Permission::BOTH,
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
    }
}

/// The state after one random change. A role's name is also the prefix that it is meant for.
fn changed(before: &AuthState, primary: usize, rng: &mut Rng) -> AuthState {
    let mut users = before.users().clone();
    let mut roles = before.roles().clone();
    let user = format!("u{}", rng.u8(..4));
    let role = format!("r{}", rng.u8(..3));
    let revision = before.revision() + 1;
    let hash = Password::Hash(Secret::new(Bytes::from(format!("{primary}-{revision}"))));
    match rng.u8(..8) {
        0 => drop(users.remove(&user)),
        1 => {
            roles.remove(&role);
            let lists = users.values_mut().map(|user| &mut user.roles);
            lists.for_each(|list| list.retain(|granted| *granted != role));
        }
        2 | 3 => {
            let mut prefixes = vec![&role[..]];
            prefixes.extend((rng.u8(..4) == 0).then_some("z"));
            let permissions = prefixes.into_iter().map(permission).collect();
            roles.insert(role, Role::new(permissions));
        }
        _ => {
            let held = roles.keys().map(String::as_str).chain(["root"]);
            let held = held.filter(|_| rng.bool()).map(str::to_owned).collect();
            let (password, login) = match rng.u8(..5) {
                0 => (Password::None, Login::NoPassword),
                _ => (hash, Login::Password),
            };
            let roles = held;
            users.insert(user, User { password, login, roles });
        }
    }
    let mut after = AuthState::new(rng.bool(), revision);
    users.into_iter().for_each(|(name, user)| after.insert_user(name, user));
    roles.into_iter().for_each(|(name, role)| after.insert_role(name, role));
    after
}

fn subject(call: &AuthCall) -> Name {
    match call.clone() {
        AuthCall::Enable | AuthCall::Disable => panic!("the residents' auth setting: {call:?}"),
        AuthCall::AddUser { name, .. }
        | AuthCall::DeleteUser { name }
        | AuthCall::SetPassword { name, .. }
        | AuthCall::GrantRole { user: name, .. }
        | AuthCall::RevokeRole { user: name, .. } => Name::User(name),
        AuthCall::AddRole { name }
        | AuthCall::DeleteRole { name }
        | AuthCall::GrantPermission { role: name, .. }
        | AuthCall::RevokePermission { role: name, .. } => Name::Role(name),
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let stream = |(number, primary): (usize, usize)| Stream {
            name: format!("s{number}"),
            primary,
            scope: Scope::new(Prefixes {
                include: vec![format!("r{}/", number % 3).into()],
                ..Prefixes::default()
            })
            .unwrap(),
            selection: [UserSelection::All, UserSelection::Scope][rng.usize(..2)],
            at: 0,
            applied: Version::default(),
            given: KnownPasswords::default(),
            is_interrupted: false,
            is_promoted: false,
        };
        let streams = [0, 0, 0, 1].into_iter().enumerate().map(stream).collect();
        let mut standby = Model::new(true);
        for name in ["root", SYNCER_USER].map(str::to_owned) {
            let user = name.clone();
            let role = "root".to_owned();
            let first = FirstPassword::OwnUser;
            standby.change(&AuthCall::AddUser { name, first }).unwrap();
            standby.change(&AuthCall::GrantRole { user, role }).unwrap();
        }
        standby.enabled = rng.bool();
        Self {
            rng,
            histories: [0, 1].map(|_| vec![AuthState::default()]),
            streams,
            standby,
            owners: Owners::default(),
            creators: BTreeMap::new(),
            released: Names::new(),
            written: BTreeMap::new(),
        }
    }

    fn share(&self, stream: &Stream) -> Share {
        let id = |it: &Stream| ClusterId(it.primary as u64 + 1);
        let others = self.streams.iter().filter(|other| other.name != stream.name);
        let others = others.map(|other| {
            let neighbour = Neighbour { primary: id(other), is_promoted: other.is_promoted };
            (other.name.clone(), neighbour)
        });
        let tenant = Tenant {
            stream: &stream.name,
            primary: id(stream),
            scope: &stream.scope,
            selection: stream.selection,
            own_user: SYNCER_USER,
            inherited: &Names::new(),
            applied: stream.applied,
            neighbours: &Neighbours { streams: others.collect(), has_residents: true },
            owners: &self.owners,
            store: &store_of(&self.standby),
        };
        tenant.share(&self.histories[stream.primary][stream.at])
    }

    /// Reconciles as an instance does, but stops after `calls_max` calls.
    fn reconcile(&mut self, number: usize, calls_max: usize) {
        let share = self.share(&self.streams[number]);
        let stream = &mut self.streams[number];
        share.inform(&mut stream.given);
        let terms = ReconcileOptions {
            write_access: WriteAccess::Granted,
            own_user: SYNCER_USER,
            access: StandbyLogin::Password,
            digest_key: &DigestKey::new(&[7; 32]),
            is_outdated: false,
            managed: share.managed.as_ref(),
        };
        let plan = reconcile(&share.wanted, &stream.given, &store_of(&self.standby), &terms);
        if !plan.calls.is_empty() {
            self.owners = share.claimed.clone();
        }
        let primary = stream.primary;
        let auth = &self.histories[stream.primary][stream.at];
        for call in plan.calls.iter().take(calls_max) {
            let name = subject(call);
            let by = &stream.name;
            let creator = *self.creators.entry(name.clone()).or_insert(primary);
            assert_eq!(creator, primary, "{by} changes another's name: {call:?}");
            assert!(primary == 1 || !self.released.contains(&name), "{by}: {call:?}");
            let before = self.written.insert((primary, name.clone()), auth.revision());
            assert!(before <= Some(auth.revision()), "{by} goes back: {call:?}");
            if let AuthCall::GrantRole { role, .. } = call {
                let creator = self.creators.get(&Name::Role(role.clone()));
                assert_eq!(creator, Some(&primary), "{by} grants another's role: {call:?}");
            }
            assert_eq!(self.standby.change(call), Ok(()), "{by}: {call:?}");
            stream.given.note(call);
            if !store_of(&self.standby).has(&name) {
                self.creators.remove(&name);
            }
        }
        stream.is_interrupted = plan.calls.len() > calls_max;
        if !stream.is_interrupted {
            stream.applied = Version::of(auth);
            self.owners = share.settled(&self.owners, true).unwrap_or(self.owners.clone());
        }
    }

    /// The resident leaves the names of others alone, and those that a stream is just creating.
    fn change_as_resident(&mut self) {
        let name = format!("u{}", self.rng.u8(..4));
        let user = Name::User(name.clone());
        let first = FirstPassword::Random;
        let password = NewPassword::Random;
        let call = match self.creators.get(&user) {
            _ if self.streams.iter().any(|other| other.is_interrupted) => return,
            None => AuthCall::AddUser { name, first },
            Some(&RESIDENT) if self.rng.bool() => AuthCall::SetPassword { name, password },
            Some(&RESIDENT) => AuthCall::DeleteUser { name },
            Some(_) => return,
        };
        self.standby.change(&call).unwrap();
        match call {
            AuthCall::DeleteUser { .. } => self.creators.remove(&user),
            _ => self.creators.insert(user, RESIDENT),
        };
    }

    fn promote(&mut self, number: usize) {
        let is_quiet = self.streams.iter().all(|other| !other.is_interrupted);
        let stream = &self.streams[number];
        if !is_quiet || stream.selection != UserSelection::All || stream.primary != 0 {
            return;
        }
        self.reconcile(number, usize::MAX);
        self.streams[number].is_promoted = true;
        for (name, creator) in self.creators.iter_mut().filter(|(_, creator)| **creator == 0) {
            *creator = RESIDENT;
            self.released.insert(name.clone());
        }
    }

    fn step(&mut self) {
        let number = self.rng.usize(..self.streams.len());
        let stream = &mut self.streams[number];
        let history = &mut self.histories[stream.primary];
        match self.rng.u8(..100) {
            0..35 => {
                history.push(changed(&history[history.len() - 1], stream.primary, &mut self.rng))
            }
            35..45 => self.change_as_resident(),
            _ if stream.is_promoted => {}
            45..70 => {
                stream.at = self.rng.usize(stream.at..history.len());
                let calls_max =
                    [usize::MAX, self.rng.usize(..4)][usize::from(self.rng.u8(..5) == 0)];
                self.reconcile(number, calls_max);
            }
            // A stream that is cut off still compares the standby with its last state.
            70..94 => self.reconcile(number, usize::MAX),
            94..99 => stream.given = KnownPasswords::default(),
            _ => self.promote(number),
        }
    }

    /// After every stream has caught up, each of its users has the primary's password.
    fn assert_converges(&mut self) -> usize {
        let running = (0..self.streams.len()).filter(|stream| !self.streams[*stream].is_promoted);
        let running: Vec<usize> = running.collect();
        for number in running.iter().cycle().take(3 * running.len()) {
            let stream = &mut self.streams[*number];
            stream.at = self.histories[stream.primary].len() - 1;
            self.reconcile(*number, usize::MAX);
        }
        let mut wanted = BTreeSet::new();
        for stream in running.iter().map(|index| &self.streams[*index]) {
            for (name, user) in self.share(stream).wanted.users() {
                let expected = match &user.password {
                    Password::Hash(hash) => {
                        Some(StoredPassword::Hash(hash.expose().to_vec().into()))
                    }
                    _ => None,
                };
                assert_eq!(self.standby.users[name].password, expected, "{name}");
                wanted.insert(name.clone());
            }
        }
        for (name, _) in self.creators.iter().filter(|(_, creator)| **creator != RESIDENT) {
            assert!(!matches!(name, Name::User(it) if !wanted.contains(it)), "{name} is left");
        }
        wanted.len()
    }
}

#[test]
fn only_its_owner_changes_a_user_and_never_to_an_older_state() {
    let mut replicated = 0;
    // The last seeds interrupt a creation, and then let the resident take the name.
    for seed in (0..1_500).chain([3_293, 3_693, 3_720]) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        replicated += world.assert_converges();
    }
    assert!(replicated > 1_000, "{replicated}");
}

#[test]
fn the_stored_records_of_tenants_are_read_whole() {
    let stored = include_str!("../../fixtures/tenants/owners.json").trim();
    let owners: Owners = serde_json::from_str(stored).unwrap();
    assert!(owners.streams().eq(["blue", "green"]));
    assert_eq!(serde_json::json!(owners).to_string(), stored);
    let stored = include_str!("../../fixtures/tenants/options.json").trim();
    let options: StoredOptions = serde_json::from_str(stored).unwrap();
    assert_eq!(options.users, UserSelection::Scope);
    assert_eq!(options.encode(), stored);
}
