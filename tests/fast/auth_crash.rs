//! Crashes an instance at every standby call while it replicates both keys and users. The next
//! instance resumes from the checkpoint, knows earlier passwords only by their digests, and must
//! reach the same final state.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest;
use etcd_syncer_fakes::auth_model::StoredPassword;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::pipeline::resolve::{DigestKey, Password, Position, PrimaryState};
use etcd_syncer_model::pipeline::{CommittedEntry, entry};
use etcd_syncer_replica::RevisionMode;

use crate::crash::connection::{Counted, Event, FaultyConnection};
use crate::crash::instance::{self, Process, Setup, settings};
use crate::requests::{
    self, add_role, add_user, delete_user, enable_auth, grant_role, put, set_password,
};

/// Longer than any retry delay: an instance that takes this long has crashed.
const CRASHED: Duration = Duration::from_secs(3600);
/// The spacing of the calls at which the standby is upgraded. The offset varies with the crash
/// point.
const STRIDE: usize = 29;

fn empty_standby() -> FaultyConnection {
    let mut standby = FaultyConnection::new(FakeStandby::new().txn_ops(16), Counted::All, []);
    standby.chain_len_max = 1;
    standby
}

/// Runs an instance that crashes after `calls` further calls, unless it finishes before.
async fn live_until_crash(
    standby: &FaultyConnection,
    calls: usize,
    is_applied: bool,
) -> Option<Process<FaultyConnection>> {
    let crash_at = standby.call_names().len() + calls;
    standby.set_events([(crash_at, Event::Crash(is_applied))]);
    let finished = tokio::time::timeout(CRASHED, live(standby.for_another_instance())).await;
    standby.set_events([]);
    finished.ok()
}

fn disable_auth() -> InternalRaftRequest {
    InternalRaftRequest { auth_disable: Some(Default::default()), ..Default::default() }
}

/// A log that alternates between key and user changes.
fn log() -> Vec<CommittedEntry> {
    requests::log([
        put("a", "1", 0),
        add_user("root", "root-1"),
        grant_role("root", "root"),
        put("b", "2", 0),
        add_role("r"),
        add_user("u", "u-1"),
        grant_role("u", "r"),
        enable_auth(),
        put("a", "3", 0),
        set_password("u", "u-2"),
        put("a", "4", 0),
        set_password("root", "root-2"),
        delete_user("u"),
        add_user("u", ""),
        put("b", "5", 0),
        disable_auth(),
        delete_user("root"),
        put("c", "6", 0),
        delete_user("u"),
        add_user("u", "u-3"),
        put("b", "5", 0),
        add_user("root", "root-3"),
        grant_role("root", "root"),
        enable_auth(),
        put("c", "7", 0),
    ])
}

/// Runs one instance until it has replicated the whole log.
async fn live(standby: FaultyConnection) -> Process<FaultyConnection> {
    let setup = Setup {
        sizes: LedgerSizes::default(),
        at_a_time: usize::MAX,
        revisions: RevisionMode::Any,
    };
    let mut process = Process::begin(standby, setup).await;
    let done = process.checkpoint().index;
    let rest = log().into_iter();
    let rest = rest.filter(|entry| entry.entry.index > done);
    process.stream(rest.collect()).await;
    process
}

/// The primary state at the end of the log.
fn primary() -> PrimaryState {
    let mut state = PrimaryState::new(settings(DigestKey::new(&[7; 32]), 1), Position::START);
    for committed in log() {
        state.resolve(&entry::decode(&committed.entry).unwrap()).unwrap();
    }
    state
}

fn assert_same(standby: &FaultyConnection, primary: &PrimaryState, what: &str) {
    let left = standby.users.state().model.differences(primary.auth());
    assert!(left.is_empty(), "{what}: {left:?}");
    assert!(standby.users.state().model.allows_syncer(), "{what}");
    assert_same_keys(standby, what);
}

fn assert_same_keys(standby: &FaultyConnection, what: &str) {
    for (key, value) in [("a", "4"), ("b", "5"), ("c", "7")] {
        let kept = standby.keys.state().keys.get(key.as_bytes()).cloned();
        assert_eq!(kept.unwrap().value, value, "{what}: {key}");
    }
}

/// Returns how many users the ledger lists as having a password that was not replicated. Checks
/// that every other user has the primary's password, and that a listed user has either that or a
/// random one.
async fn listed(
    standby: &FaultyConnection,
    process: &Process<FaultyConnection>,
    primary: &PrimaryState,
    what: &str,
) -> usize {
    let next = instance::claim_standby(standby.clone()).await.unwrap();
    let listed = next.ledger().unreplicated_passwords().clone();
    assert_eq!(&listed, process.replica.auth().unreplicated_passwords(), "{what}");
    let mut model = standby.users.state().model.clone();
    assert!(model.allows_syncer(), "{what}");
    for (name, wanted) in primary.auth().users() {
        let Password::Hash(hash) = &wanted.password else {
            panic!("{what}: {name} has no hash");
        };
        let right = StoredPassword::Hash(hash.expose().clone());
        let user = model.users.get_mut(name).unwrap();
        let stored = user.password.replace(right.clone());
        let is_randomized = listed.contains(name) && stored == Some(StoredPassword::Random);
        let is_right = stored.as_ref() == Some(&right);
        assert!(is_right || is_randomized, "{what}: {name}: {stored:?}, {listed:?}");
    }
    // The loop has corrected the passwords, so this compares everything else.
    let differences = model.differences(primary.auth());
    assert!(differences.is_empty(), "{what}: {differences:?}");
    assert_same_keys(standby, what);
    let is_there = |name: &String| primary.auth().users().contains_key(name);
    assert!(listed.iter().all(is_there), "{what}: {listed:?}");
    listed.len()
}

#[tokio::test(start_paused = true)]
async fn users_and_keys_survive_a_crash_at_every_call() {
    let primary = primary();
    let whole = empty_standby();
    Box::pin(live(whole.clone())).await;
    assert_same(&whole, &primary, "without a crash");
    let count = whole.call_names().len();
    assert!(count > 40, "{count} calls");
    for at in 0..count {
        for is_done in [false, true] {
            let standby = empty_standby();
            let finished = live_until_crash(&standby, at, is_done).await;
            assert!(finished.is_none(), "{at}: no crash");
            // The second instance crashes too, a few calls later.
            live_until_crash(&standby, at % 7, is_done).await;
            live(standby.clone()).await;
            assert_same(&standby, &primary, &format!("{at}, done: {is_done}"));
        }
    }
}

/// The standby is upgraded at one call and the instance crashes at another. The next instance must
/// not assume that a password was replicated when it was not.
#[tokio::test(start_paused = true)]
async fn unreplicated_passwords_stay_listed_across_crash_and_upgrade() {
    let primary = primary();
    let never = empty_standby().upgraded_at(usize::MAX);
    let left = Box::pin(live(never.clone())).await;
    assert_eq!(listed(&never, &left, &primary, "never").await, 2);
    let count = never.call_names().len();
    assert!(count > 40, "{count} calls");
    let mut seen = BTreeSet::new();
    for at in 0..count {
        for upgrade in (at * 3 % STRIDE..count + STRIDE).step_by(STRIDE) {
            for is_done in [false, true] {
                let what = format!("{at}, done: {is_done}, upgraded at {upgrade}");
                let standby = empty_standby().upgraded_at(upgrade);
                let left = match live_until_crash(&standby, at, is_done).await {
                    // The run finished before the crash point, because it needs fewer calls with
                    // hashes.
                    Some(left) => left,
                    None => {
                        live_until_crash(&standby, at % 7, is_done).await;
                        Box::pin(live(standby.clone())).await
                    }
                };
                seen.insert(listed(&standby, &left, &primary, &what).await);
            }
        }
    }
    assert_eq!(seen, BTreeSet::from([0, 1, 2]), "how many were listed");
}
