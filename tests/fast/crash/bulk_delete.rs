//! Crash tests for an entry that deletes more keys than fit into one transaction. Whichever call is
//! lost, crashes or arrives late, the standby must contain either all of those keys or none, also
//! after another instance has claimed it.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_fakes::fake_standby::{FakeStandby, StoredKey};
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_replica::{RevisionMode, resync};

use super::connection::{Counted, EVENTS, Event, FaultyConnection};
use super::instance::{self, Process, STREAM, Setup};
use super::primary::{Content, Primary};
use super::restart_until_done;
use crate::requests::{grant, log, put, put_all, revoke};

const REQUEST_BYTES_MAX: usize = 1_500;
/// The index of the entry that revokes the lease.
const END: u64 = 5;
/// The number of entries after the revoke, during which an aligned standby returns to the primary's
/// revisions.
const LATER: u64 = 32;

fn primary() -> Primary {
    let name = |number: usize, what: &str| format!("{number:03}/{:-<60}/{what}", "");
    let names = |what: &str| -> Vec<String> { (0..24).map(|number| name(number, what)).collect() };
    let stay = names("a");
    let go = names("b");
    let first = [
        grant(1),
        put_all(stay.iter().map(String::as_str), "stays", 0),
        put_all(go.iter().map(String::as_str), "goes", 1),
        put("x", "1", 1),
        revoke(1),
    ];
    let later = (0..LATER).map(|number| put(&format!("y{number}"), "", 0));
    Primary::new(log(first.into_iter().chain(later)), &[])
}

fn setup(revisions: RevisionMode) -> Setup {
    Setup {
        sizes: LedgerSizes { chunk_bytes: 180, ..LedgerSizes::default() },
        // An aligned standby can merge revisions only if several entries are waiting.
        at_a_time: 4,
        revisions,
    }
}

async fn live(connection: &FaultyConnection, primary: &Primary, revisions: RevisionMode) {
    let mut process = Process::begin(connection.clone(), setup(revisions)).await;
    let entries = primary.entries(process.checkpoint().index, END + LATER);
    process.stream(entries).await;
}

/// A standby just before the revoke. The request size is limited only afterwards, because the
/// initial puts would exceed it.
async fn before(primary: &Primary, revisions: RevisionMode) -> FakeStandby {
    let standby = FakeStandby::new().recording_states();
    let connection = FaultyConnection::new(standby.clone(), Counted::Writes, []);
    let mut process = Process::begin(connection, setup(revisions)).await;
    process.stream(primary.entries(RaftIndex(0), END - 1)).await;
    standby.request_bytes(REQUEST_BYTES_MAX)
}

fn content(keys: &BTreeMap<Bytes, StoredKey>) -> Content {
    let theirs = keys.iter().filter(|(key, _)| !reserved::range().contains(key));
    theirs.map(|(key, kept)| (key.clone(), kept.value.clone())).collect()
}

/// Checks that the standby had all of the keys or none at every revision.
fn check_moments(standby: &FakeStandby, primary: &Primary, run: &str) {
    let state = standby.state();
    for moment in state.moments.iter().flatten() {
        let checkpoint = Checkpoint::decode(&moment.checkpoint).unwrap();
        let shown = content(&moment.keys);
        let index = checkpoint.index;
        let deletion = checkpoint.deletion.filter(|deletion| deletion.is_attached);
        let is_done = deletion.is_some_and(|done| shown == primary.at(done.index).content);
        assert!(is_done || shown == primary.at(index).content, "{run}: at {index}");
    }
}

fn check_end(connection: &FaultyConnection, primary: &Primary, revisions: RevisionMode, run: &str) {
    check_moments(&connection.keys, primary, run);
    let state = connection.keys.state();
    assert_eq!(content(&state.keys), primary.last().content, "{run}");
    assert!(state.leases.is_empty(), "{run}: {:?}", state.leases);
    let stored = &state.keys[&reserved::checkpoint_key(STREAM)].value;
    let found = Checkpoint::decode(stored).unwrap();
    assert_eq!((found.index.0, found.deletion.clone()), (END + LATER, None), "{run}");
    if revisions == RevisionMode::Same {
        assert!(found.is_aligned(), "{run}");
        assert_eq!(state.revision, found.revision.0, "{run}");
    }
}

async fn run(
    primary: &Primary,
    revisions: RevisionMode,
    events: &[(usize, Event)],
) -> FaultyConnection {
    let name = format!("{revisions:?}, {events:?}");
    let standby = before(primary, revisions).await;
    let connection = FaultyConnection::new(standby, Counted::Writes, events.iter().copied());
    fastrand::seed(1);
    let live = async |connection: &FaultyConnection, _| {
        Box::pin(live(connection, primary, revisions)).await
    };
    restart_until_done(&connection, &name, live).await;
    check_end(&connection, primary, revisions, &name);
    connection
}

/// The number of calls up to the end of the deletion.
fn calls_of_deletion(connection: &FaultyConnection) -> usize {
    let names = connection.call_names();
    let revoked = names.iter().position(|name| *name == "revoke");
    revoked.expect("a lease ended") + 2
}

#[tokio::test(start_paused = true)]
async fn bulk_delete_is_atomic_with_a_fault_at_any_call() {
    let primary = primary();
    for revisions in [RevisionMode::Any, RevisionMode::Same] {
        let calls = calls_of_deletion(&run(&primary, revisions, &[]).await);
        assert!(calls > 8, "{calls}");
        for at in 0..calls {
            for event in EVENTS {
                run(&primary, revisions, &[(at, event)]).await;
            }
            for later in [1, 2, 5, calls] {
                run(&primary, revisions, &[(at, Event::CrashLate(later))]).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bulk_delete_survives_two_crashes() {
    let primary = primary();
    let calls = calls_of_deletion(&run(&primary, RevisionMode::Any, &[]).await);
    for first in 0..calls {
        for second in (first + 1..first + calls).step_by(3) {
            let events = [(first, Event::Crash(true)), (second, Event::CrashLate(2))];
            run(&primary, RevisionMode::Any, &events).await;
        }
    }
}

/// A promotion claims the standby in the same way.
#[tokio::test(start_paused = true)]
async fn claim_after_a_crash_finds_all_keys_or_none() {
    let primary = primary();
    let calls = calls_of_deletion(&run(&primary, RevisionMode::Any, &[]).await);
    let mut found = Vec::new();
    for at in 0..calls {
        for is_done in [false, true] {
            let standby = before(&primary, RevisionMode::Any).await;
            let connection =
                FaultyConnection::new(standby, Counted::Writes, [(at, Event::Crash(is_done))]);
            let dead = connection.crash_token();
            tokio::select! {
                () = live(&connection, &primary, RevisionMode::Any) => panic!("no crash at {at}"),
                () = dead.cancelled() => {}
            }
            let replica = instance::claim_standby(connection.keys.clone()).await.unwrap();
            let index = replica.checkpoint().index;
            let state = connection.keys.state();
            assert_eq!(content(&state.keys), primary.at(index).content, "{at}");
            assert_eq!(replica.state().position().index, index, "{at}");
            assert_eq!(replica.state().keys().len(), primary.at(index).content.len(), "{at}");
            assert!(state.leases.is_empty(), "{at}");
            found.push(index.0);
        }
    }
    assert!(found.contains(&(END - 1)) && found.contains(&END), "{found:?}");
}

/// An operator requests a resync during the deletion. No key may stay attached to a lease.
#[tokio::test(start_paused = true)]
async fn resync_during_a_bulk_delete_revokes_the_lease() {
    let primary = primary();
    let calls = calls_of_deletion(&run(&primary, RevisionMode::Any, &[]).await);
    for at in 0..calls {
        let standby = before(&primary, RevisionMode::Any).await;
        let connection =
            FaultyConnection::new(standby, Counted::Writes, [(at, Event::Crash(true))]);
        let dead = connection.crash_token();
        tokio::select! {
            () = live(&connection, &primary, RevisionMode::Any) => panic!("no crash at {at}"),
            () = dead.cancelled() => {}
        }
        resync::mark_for_resync(&mut connection.keys.clone(), STREAM, None).await.unwrap();
        let replica = instance::claim_standby(connection.keys.clone()).await.unwrap();
        assert!(replica.checkpoint().is_by_content(), "{at}");
        assert_ne!(replica.checkpoint().phase, Phase::Streaming, "{at}");
        let state = connection.keys.state();
        assert!(state.leases.is_empty(), "{at}");
        let is_free = |kept: &StoredKey| kept.lease.0 == 0;
        assert!(state.keys.values().all(is_free), "{at}");
        // Until the snapshot arrives, the standby is consistent and can be promoted.
        let stored = &state.keys[&reserved::checkpoint_key(STREAM)].value;
        let stored = Checkpoint::decode(stored).unwrap();
        assert!(stored.is_consistent() && stored.resync, "{at}: {stored:?}");
        let shown = content(&state.keys);
        assert_eq!(shown, primary.at(stored.index).content, "{at}");
    }
}
