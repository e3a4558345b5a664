//! Tests that `AuthReconciler` brings a fake standby's users and roles to the primary's state,
//! despite lost, late and rejected calls.

use std::time::Duration;

use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_fakes::auth_model::SYNCER_USER;
use etcd_syncer_fakes::fake_auth::{FakeAuth, Fault};
use etcd_syncer_model::pipeline::plan::auth::{KnownPasswords, StandbyLogin, WriteAccess};
use etcd_syncer_model::pipeline::resolve::{
    AuthState, DigestKey, Login, Password, Permission, Role, User,
};
use etcd_syncer_replica::AuthReconciler;
use tokio::sync::watch;
use tokio::time::Instant;

fn key() -> DigestKey {
    DigestKey::new(&[7; 32])
}

fn user(password: &'static str, roles: &[&str]) -> User {
    let (password, login) = match password {
        "" => (Password::None, Login::NoPassword),
        some => (Password::Hash(Secret::new(some)), Login::Password),
    };
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    User { password, login, roles }
}

/// A sequence of auth states of the primary: auth enabled, passwords changed, auth disabled with
/// root deleted, and auth enabled again.
fn history() -> Vec<AuthState> {
    let full = |enabled, root, u| {
        let mut state = AuthState::new(enabled, 2);
        state.insert_user("root".into(), user(root, &["root"]));
        state.insert_user("u".into(), user(u, &["r"]));
        state.insert_user("cert".into(), user("", &["r"]));
        let permission = Permission { kind: 2, key: "k".into(), range_end: "l".into() };
        state.insert_role("r".into(), Role::new(vec![permission]));
        state.insert_role("root".into(), Role::default());
        state
    };
    let mut bare = AuthState::new(false, 9);
    bare.insert_user("u".into(), user("", &[]));
    vec![full(true, "1", "a"), full(true, "2", "b"), bare, full(true, "3", "c")]
}

/// With auth, the standby's roles are read-only.
fn in_standby(state: &AuthState) -> AuthState {
    let access = if state.is_enabled() { WriteAccess::Withheld } else { WriteAccess::Granted };
    access.apply_to_state(state)
}

fn reconciler(given: KnownPasswords) -> AuthReconciler {
    let view = watch::Sender::new(None);
    let standby_error = watch::Sender::new(None);
    AuthReconciler::new(SYNCER_USER, StandbyLogin::Password, given, view, standby_error)
}

/// Reconciles each state of `history` in turn, and returns the number of calls.
async fn live(standby: &FakeAuth) -> usize {
    let mut reconciler = reconciler(KnownPasswords::default());
    for state in history() {
        let done = reconciler.reconcile_to(&mut standby.clone(), &state, &key()).await;
        done.unwrap();
        let left = standby.state().model.differences(&in_standby(&state));
        assert!(left.is_empty(), "{left:?}");
        assert!(standby.state().model.allows_syncer());
    }
    standby.state().calls
}

#[tokio::test(start_paused = true)]
async fn single_and_consecutive_faults_are_survived() {
    let count = live(&FakeAuth::new(true)).await;
    println!("{count} calls");
    let faults = [Fault::LostRequest, Fault::LostResponse, Fault::Late, Fault::NotApplied];
    for at in 0..count {
        for one in faults {
            for two in [None, Some(Fault::LostResponse), Some(Fault::Late)] {
                let standby = FakeAuth::new(true);
                standby.state().faults.insert(at, one);
                if let Some(two) = two {
                    standby.state().faults.insert(at + 1, two);
                }
                live(&standby).await;
            }
        }
    }
}

/// Another client's change is detected when a call conflicts with it, or when the standby is read
/// again.
#[tokio::test(start_paused = true)]
async fn user_deleted_by_another_client_is_recreated() {
    let count = live(&FakeAuth::new(true)).await;
    for at in 0..count {
        let standby = FakeAuth::new(true);
        standby.state().faults.insert(at, Fault::UsersDeleted);
        let mut reconciler = reconciler(KnownPasswords::default());
        for state in history() {
            let done = reconciler.reconcile_to(&mut standby.clone(), &state, &key()).await;
            done.unwrap();
        }
        let last = history().pop().unwrap();
        // A new instance reads the whole auth store.
        let given = KnownPasswords::restored(&last, &Default::default());
        let mut again = self::reconciler(given);
        let done = again.reconcile_to(&mut standby.clone(), &last, &key()).await;
        done.unwrap();
        let left = standby.state().model.differences(&in_standby(&last));
        assert!(left.is_empty(), "{at}: {left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn known_auth_store_is_not_read_again() {
    let standby = FakeAuth::new(true);
    let mut reconciler = reconciler(KnownPasswords::default());
    let states = history();
    let mut calls = Vec::new();
    for state in [&states[0], &states[1], &states[1]] {
        let before = standby.state().calls;
        let done = reconciler.reconcile_to(&mut standby.clone(), state, &key()).await;
        done.unwrap();
        calls.push(standby.state().calls - before);
    }
    // Two changed passwords take two calls, and an unchanged state takes none.
    assert_eq!(calls[1..], [2, 0]);
}

#[tokio::test(start_paused = true)]
async fn unreplicated_passwords_are_reported_and_retried() {
    let standby = FakeAuth::new(false);
    let view = watch::Sender::new(None);
    let standby_error = watch::Sender::new(None);
    let mut reconciler = AuthReconciler::new(
        SYNCER_USER,
        StandbyLogin::Password,
        KnownPasswords::default(),
        view.clone(),
        standby_error,
    );
    let state = &history()[0];
    reconciler.reconcile_to(&mut standby.clone(), state, &key()).await.unwrap();
    let shown = view.borrow().clone().unwrap();
    assert!(shown.enabled);
    let names: Vec<_> = shown.shortfall.passwords.iter().map(|p| p.0.as_str()).collect();
    assert_eq!(names, ["root", "u"]);
    let upgraded_by = Instant::now() + Duration::from_secs(60);
    assert!(reconciler.recheck_at().unwrap() <= upgraded_by);
    standby.state().model.supports_hashes = true;
    reconciler.reconcile_to(&mut standby.clone(), state, &key()).await.unwrap();
    let shown = view.borrow().clone().unwrap();
    assert_eq!(shown.shortfall.passwords, []);
    assert_eq!(standby.state().model.differences(&in_standby(state)), [""; 0]);
}
