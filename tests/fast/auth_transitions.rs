//! Tests auth planning exhaustively, from every small auth store to every other. The planned calls
//! must never be rejected, must never lock etcd-syncer out, and must reach the target even if they
//! are interrupted at any point.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_fakes::auth_model::{Model, SYNCER_USER, StoredPassword};
use etcd_syncer_model::pipeline::plan::auth::{
    AuthCall, FirstPassword, KnownPasswords, NewPassword, Plan, ReconcileOptions, StandbyLogin,
    Store, WriteAccess, reconcile,
};
use etcd_syncer_model::pipeline::resolve::{
    AuthState, DigestKey, Login, Password, Permission, Role, User,
};

fn key() -> DigestKey {
    DigestKey::new(&[7; 32])
}

fn permission(kind: i32, key: &'static str, range_end: &'static str) -> Permission {
    Permission { kind, key: key.into(), range_end: range_end.into() }
}

fn hash(name: &'static str) -> Password {
    Password::Hash(Secret::new(Bytes::from_static(name.as_bytes())))
}

fn clear(name: &'static str) -> Password {
    Password::Clear(Secret::new(Bytes::from_static(name.as_bytes())))
}

fn user(password: Password, roles: &[&str]) -> User {
    let login = if password == Password::None { Login::NoPassword } else { Login::Password };
    User { password, login, roles: roles.iter().map(|role| (*role).to_owned()).collect() }
}

/// Every valid auth store with the users root and `u`, with and without roles and auth. `clears`
/// selects cleartext passwords instead of hashes.
fn states(clears: bool) -> Vec<AuthState> {
    let secret = |name| if clears { clear(name) } else { hash(name) };
    let roots = [
        None,
        Some(user(secret("1"), &[])),
        Some(user(secret("2"), &["root"])),
        Some(user(Password::None, &["root"])),
    ];
    let others = [
        None,
        Some(user(Password::None, &[])),
        Some(user(secret("a"), &["r"])),
        Some(user(secret("b"), &["r", "root"])),
    ];
    let mut states = Vec::new();
    for root in &roots {
        let is_root = root.as_ref().is_some_and(|root| !root.roles.is_empty());
        for other in &others {
            for (enabled, with_object) in [(false, false), (false, true), (true, false)] {
                if enabled && !is_root {
                    continue;
                }
                let mut state = AuthState::new(enabled, 2);
                if let Some(root) = root {
                    state.insert_user("root".into(), root.clone());
                }
                if let Some(other) = other {
                    state.insert_user("u".into(), other.clone());
                    if !other.roles.is_empty() {
                        state.insert_role("r".into(), Role::default());
                    }
                }
                if with_object {
                    state.insert_role("root".into(), Role::default());
                }
                states.push(state);
            }
        }
    }
    states
}

/// One role with each permission list that a primary may have, up to two entries, and one list of
/// three.
fn roles() -> Vec<AuthState> {
    let each = [
        permission(0, "k", ""),
        permission(1, "k", ""),
        permission(2, "k", "z"),
        permission(0, "k", "z"),
        permission(7, "k", "z"),
        permission(1, "l", "\0"),
    ];
    let mut lists = vec![vec![]];
    for one in &each {
        lists.push(vec![one.clone()]);
        for two in each.iter().filter(|two| two.key >= one.key) {
            lists.push(vec![one.clone(), two.clone()]);
        }
    }
    lists.push(vec![each[3].clone(), each[0].clone(), each[2].clone()]);
    let with = |list| {
        let mut state = AuthState::new(false, 2);
        state.insert_role("r".into(), Role::new(list));
        state
    };
    lists.into_iter().map(with).collect()
}

/// The state as the ledger stores it, with digests in place of passwords.
fn digests(state: &AuthState) -> AuthState {
    let mut kept = AuthState::new(state.is_enabled(), state.revision());
    for (name, user) in state.users() {
        let digest = user.password.to_digest(name, &key());
        let password = digest.map_or(Password::None, Password::Digest);
        let user = User { password, ..user.clone() };
        kept.insert_user(name.clone(), user);
    }
    for (name, role) in state.roles() {
        kept.insert_role(name.clone(), role.clone());
    }
    kept
}

/// `to` as known to an instance that started at `from`: passwords that have not been set since then
/// are only digests.
fn as_known(from: &AuthState, to: &AuthState) -> AuthState {
    let mut known = digests(to);
    for (name, user) in to.users() {
        let same = from
            .users()
            .get(name)
            .is_some_and(|old| old.password == user.password && old.login == user.login);
        if !same {
            known.insert_user(name.clone(), user.clone());
        }
    }
    known
}

pub(super) fn store_of(model: &Model) -> Store {
    let users = model.users.iter();
    Store {
        enabled: model.enabled,
        accepts_hashes: model.supports_hashes,
        users: users.map(|(name, user)| (name.clone(), user.roles.clone())).collect(),
        roles: model.roles.clone(),
    }
}

fn plan(wanted: &AuthState, given: &KnownPasswords, model: &Model, access: StandbyLogin) -> Plan {
    let digest_key = key();
    let terms = ReconcileOptions {
        write_access: WriteAccess::Granted,
        own_user: model.ours,
        access,
        digest_key: &digest_key,
        is_outdated: false,
        managed: None,
    };
    reconcile(wanted, given, &store_of(model), &terms)
}

/// Applies up to `count` planned calls. Each must succeed, and none may lock etcd-syncer out.
fn run(plan: &Plan, count: usize, model: &mut Model, given: &mut KnownPasswords) {
    let mut store = store_of(model);
    for call in plan.calls.iter().take(count) {
        given.note_uncertain(call);
        let response = model.change(call);
        assert_eq!(response, Ok(()), "{call:?} in {plan:?} on {model:?}");
        given.note(call);
        store.apply(call);
        assert_eq!(store, store_of(model), "{call:?}");
        assert!(model.allows_syncer(), "{call:?} locks us out: {model:?}");
    }
}

fn names(plan: &Plan) -> BTreeSet<String> {
    let short = plan.shortfall.passwords.iter();
    short.map(|(name, _)| name.clone()).collect()
}

fn converge(wanted: &AuthState, model: &mut Model, given: &mut KnownPasswords) {
    let there = plan(wanted, given, model, StandbyLogin::Password);
    run(&there, usize::MAX, model, given);
    assert_eq!(there.shortfall, Default::default());
    let left = model.differences(wanted);
    assert!(left.is_empty(), "{left:?} after {there:?}");
    let again = plan(wanted, given, model, StandbyLogin::Password);
    assert_eq!(again.calls, [], "{wanted:?} is reached");
}

fn every_pair(states: &[AuthState], supports_hashes: bool) {
    println!("{} stores", states.len());
    for from in states {
        let mut start = Model::new(supports_hashes);
        let mut passwords = KnownPasswords::default();
        converge(from, &mut start, &mut passwords);
        for to in states {
            every_cut(from, to, &start, &passwords);
        }
    }
}

fn every_cut(from: &AuthState, to: &AuthState, start: &Model, passwords: &KnownPasswords) {
    let planned = plan(to, passwords, start, StandbyLogin::Password);
    for cut in 0..=planned.calls.len() {
        let mut model = start.clone();
        let mut given = passwords.clone();
        run(&planned, cut, &mut model, &mut given);
        // The next request is lost, or it is applied and its response is lost.
        if let Some(lost) = planned.calls.get(cut) {
            given.note_uncertain(lost);
            converge(to, &mut model.clone(), &mut given.clone());
            let mut done = model.clone();
            assert_eq!(done.change(lost), Ok(()));
            converge(to, &mut done, &mut given);
        }
        // A new instance resumes from the last checkpoint.
        let mut given = KnownPasswords::restored(&digests(from), &Default::default());
        let known = as_known(from, to);
        let there = plan(&known, &given, &model, StandbyLogin::Password);
        run(&there, usize::MAX, &mut model, &mut given);
        let left = model.differences(to);
        assert!(left.is_empty(), "{left:?}: {from:?} to {to:?}, cut at {cut}");
        assert_eq!(there.shortfall, Default::default());
    }
}

#[test]
fn every_auth_store_is_reached_from_every_other() {
    every_pair(&states(false), true);
}

#[test]
fn every_3_4_auth_store_is_reached_from_every_other() {
    every_pair(&states(true), false);
}

#[test]
fn every_permission_list_is_reached_from_every_other() {
    every_pair(&roles(), true);
}

/// A primary with auth enabled and the users root and `u`.
fn enabled(password: Password) -> AuthState {
    let mut state = AuthState::new(true, 2);
    state.insert_user("root".into(), user(hash("1"), &["root"]));
    state.insert_user("u".into(), user(password, &[]));
    state
}

#[test]
fn unreplicable_password_is_reported_and_randomized() {
    for (password, supports_hashes) in [
        (hash("a"), false),
        (clear(""), false),
        (clear(""), true),
        (Password::Digest([1; 16]), true),
        (Password::Digest([1; 16]), false),
    ] {
        let mut model = Model::new(supports_hashes);
        let mut given = KnownPasswords::default();
        let wanted = enabled(password.clone());
        for _ in 0..2 {
            let there = plan(&wanted, &given, &model, StandbyLogin::Password);
            run(&there, usize::MAX, &mut model, &mut given);
            let names: Vec<&str> = there.shortfall.passwords.iter().map(|p| p.0.as_str()).collect();
            let expected: &[&str] = if supports_hashes { &["u"] } else { &["root", "u"] };
            assert_eq!(names, expected, "{password:?}");
        }
        assert_eq!(model.users["u"].password, Some(StoredPassword::Random), "{password:?}");
        assert!(model.enabled);
        let again = plan(&wanted, &given, &model, StandbyLogin::Password);
        assert_eq!(again.calls, [], "{password:?}");
    }
}

#[test]
fn unreplicable_password_invalidates_the_previous_one() {
    let mut model = Model::new(false);
    let mut given = KnownPasswords::default();
    for (password, expected) in [
        (clear("a"), StoredPassword::Clear("a".into())),
        (hash("b"), StoredPassword::Random),
        (clear("c"), StoredPassword::Clear("c".into())),
        (hash(""), StoredPassword::Random),
    ] {
        let there = plan(&enabled(password), &given, &model, StandbyLogin::Password);
        run(&there, usize::MAX, &mut model, &mut given);
        assert_eq!(model.users["u"].password, Some(expected));
    }
}

#[test]
fn upgraded_standby_gets_the_missing_hashes() {
    let mut model = Model::new(false);
    let mut given = KnownPasswords::default();
    let wanted = enabled(hash("a"));
    let there = plan(&wanted, &given, &model, StandbyLogin::Password);
    run(&there, usize::MAX, &mut model, &mut given);
    model.supports_hashes = true;
    converge(&wanted, &mut model, &mut given);
}

/// A restarted instance knows no hashes, and must not assume that the password was replicated.
#[test]
fn missing_passwords_are_reported_after_upgrade_and_restart() {
    let mut model = Model::new(false);
    let mut given = KnownPasswords::default();
    let wanted = enabled(hash("a"));
    let first = plan(&wanted, &given, &model, StandbyLogin::Password);
    run(&first, usize::MAX, &mut model, &mut given);
    let mut short = names(&first);
    for supports_hashes in [false, true, true] {
        model.supports_hashes = supports_hashes;
        let known = digests(&wanted);
        given = KnownPasswords::restored(&known, &short);
        let there = plan(&known, &given, &model, StandbyLogin::Password);
        assert!(!there.calls.iter().any(|call| matches!(call, AuthCall::SetPassword { .. })));
        short = names(&there);
        assert_eq!(short, names(&first));
    }
    // A password that the previous instance may have set just before it crashed is overwritten.
    let emptied = enabled(clear(""));
    let there = plan(&emptied, &given, &model, StandbyLogin::Password);
    let random = AuthCall::SetPassword { name: "u".into(), password: NewPassword::Random };
    assert!(there.calls.contains(&random));
    // A snapshot provides the hashes again.
    converge(&wanted, &mut model, &mut given);
}

#[test]
fn user_deleted_on_the_standby_is_recreated_and_reported() {
    let mut model = Model::new(true);
    let mut given = KnownPasswords::default();
    let wanted = enabled(hash("a"));
    converge(&wanted, &mut model, &mut given);
    model.users.remove("u");
    converge(&wanted, &mut model, &mut given);
    model.users.remove("u");
    let known = digests(&wanted);
    let mut given = KnownPasswords::restored(&digests(&wanted), &Default::default());
    let there = plan(&known, &given, &model, StandbyLogin::Password);
    run(&there, usize::MAX, &mut model, &mut given);
    assert_eq!(there.shortfall.passwords[0].0, "u");
    assert_eq!(model.users["u"].password, Some(StoredPassword::Random));
}

#[test]
fn auth_stays_disabled_without_a_standby_password() {
    let mut model = Model::new(true);
    let mut given = KnownPasswords::default();
    let wanted = enabled(hash("a"));
    let there = plan(&wanted, &given, &model, StandbyLogin::NoPassword);
    run(&there, usize::MAX, &mut model, &mut given);
    assert!(there.shortfall.enable.is_some());
    assert_eq!(model.differences(&wanted), ["enabled: false"]);
    assert!(!model.users.contains_key(SYNCER_USER));
    converge(&wanted, &mut model, &mut given);
}

#[test]
fn primary_user_with_the_syncers_name_is_reported_and_skipped() {
    let mut model = Model::new(true);
    let mut given = KnownPasswords::default();
    let mut wanted = enabled(hash("a"));
    wanted.insert_user(SYNCER_USER.into(), user(hash("theirs"), &[]));
    let there = plan(&wanted, &given, &model, StandbyLogin::Password);
    run(&there, usize::MAX, &mut model, &mut given);
    assert!(there.shortfall.is_own_user_taken);
    assert!(model.allows_syncer() && model.enabled);
    let none = AuthState::new(true, 3);
    let there = plan(&none, &given, &model, StandbyLogin::Password);
    run(&there, usize::MAX, &mut model, &mut given);
    assert!(there.shortfall.enable.is_some(), "auth was enabled without root");
    assert_eq!(model.users.keys().collect::<Vec<_>>(), [SYNCER_USER]);
}

#[test]
fn existing_standby_users_are_replaced_by_the_primarys() {
    let mut model = Model::new(true);
    for name in ["root", "u", SYNCER_USER] {
        let first = FirstPassword::OwnUser;
        model.change(&AuthCall::AddUser { name: name.into(), first }).unwrap();
        let user = name.into();
        let role = "root".into();
        model.change(&AuthCall::GrantRole { user, role }).unwrap();
    }
    model.change(&AuthCall::Enable).unwrap();
    converge(&enabled(hash("a")), &mut model, &mut KnownPasswords::default());
}

#[test]
fn permission_that_newer_etcd_rejects_is_reported() {
    let mut model = Model::new(true);
    let mut given = KnownPasswords::default();
    let odd = [permission(0, "", "z"), permission(1, "b", "a")];
    let mut wanted = AuthState::new(false, 2);
    let mut list = odd.to_vec();
    list.push(permission(2, "k", ""));
    wanted.insert_role("r".into(), Role::new(list));
    let there = plan(&wanted, &given, &model, StandbyLogin::Password);
    run(&there, usize::MAX, &mut model, &mut given);
    let named: Vec<_> = there.shortfall.permissions.into_iter().map(|(_, p)| p).collect();
    assert_eq!(named, odd);
    assert_eq!(model.roles["r"], [permission(2, "k", "")]);
}

#[test]
fn syncer_can_log_in_as_root() {
    let mut model = Model::new(true);
    let mut given = KnownPasswords::default();
    model.ours = "root";
    let wanted = enabled(hash("a"));
    let mut off = AuthState::new(false, 9);
    off.insert_role("root".into(), Role::default());
    for state in [&wanted, &off, &AuthState::new(false, 9), &wanted] {
        let there = plan(state, &given, &model, StandbyLogin::Password);
        run(&there, usize::MAX, &mut model, &mut given);
        assert_eq!(there.shortfall.is_own_user_taken, state == &wanted);
        assert_eq!(model.differences(state), [""; 0]);
        assert_eq!(model.users["root"].password, Some(StoredPassword::Ours));
    }
}

/// An empty password cannot be set on a standby, and every instance must report that.
#[test]
fn empty_password_is_reported_before_and_after_a_restart() {
    for supports_hashes in [true, false] {
        let mut wanted = AuthState::new(false, 2);
        wanted.insert_user("a".into(), user(clear(""), &[]));
        wanted.insert_user("b".into(), user(clear("b"), &[]));
        let mut model = Model::new(supports_hashes);
        let mut given = KnownPasswords::default();
        let first = plan(&wanted, &given, &model, StandbyLogin::Password);
        run(&first, usize::MAX, &mut model, &mut given);
        let known = digests(&wanted);
        let again = plan(
            &known,
            &KnownPasswords::restored(&known, &names(&first)),
            &model,
            StandbyLogin::Password,
        );
        assert_eq!(again.calls, []);
        for there in [first, again] {
            let short: Vec<&String> =
                there.shortfall.passwords.iter().map(|(name, _)| name).collect();
            assert_eq!(short, ["a"], "{:?}", there.shortfall);
        }
    }
}
