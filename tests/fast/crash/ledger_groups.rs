//! Crash tests for groups: chains of transactions whose revisions share one ledger record. A chain
//! may be interrupted after any link.

use std::path::Path;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_replica::{LedgerCache, LedgerParts, RevisionMode, read_recorded_state};

use super::connection::{Counted, Event, FaultyConnection};
use super::instance::{Process, STREAM, Setup};
use super::primary::Primary;
use super::released::{checkpoint, stored, text_of};
use super::{restart_until_done, stream};
use crate::requests::{delete, grant, log, put, revoke};

/// The number of keys on a lease whose revocation is too large for one transaction of
/// [`stream::limited`].
const LEASED: usize = 70;

fn primary() -> Primary {
    let mixed = (0..12).map(|number| match number % 4 {
        3 => delete("k0", "k2"),
        key => put(&format!("k{key}"), &number.to_string(), 0),
    });
    // Interleaved keys without a lease prevent the deletion from being a single range.
    let leased = (0..2 * LEASED).map(|number| put(&format!("l{number:03}"), "", number as i64 % 2));
    let last = [revoke(1), put("k0", "last", 0)];
    let requests = mixed.chain([grant(1)]).chain(leased).chain(last);
    Primary::new(log(requests), &[])
}

async fn replicate(connection: &FaultyConnection, primary: &Primary, up_to: u64) {
    let setup =
        Setup { sizes: LedgerSizes::default(), at_a_time: 1_000, revisions: RevisionMode::Same };
    let mut process = Process::begin(connection.clone(), setup).await;
    let entries = primary.entries(process.checkpoint().index, up_to);
    process.stream(entries).await;
}

/// Checks that the ledger has the primary's keys and leases at the checkpoint's index, and returns
/// that index.
async fn assert_ledger(standby: &FakeStandby, primary: &Primary) -> RaftIndex {
    let mut standby = standby.clone();
    let found = read_recorded_state(&mut standby, STREAM, LedgerParts::Everything).await;
    let (checkpoint, state) = found.map(|loaded| (loaded.checkpoint, loaded.state)).unwrap();
    let [ours, theirs] = [&state, &primary.at(checkpoint.index).state].map(|state| {
        let keys = state.keys();
        let keys = keys.map(|(key, meta)| (key.to_vec(), meta.modified, meta.version, meta.lease));
        let leases = state.leases().map(|(id, _)| id);
        (Vec::from_iter(keys), Vec::from_iter(leases))
    });
    assert_eq!(ours, theirs, "{checkpoint:?}");
    assert!(!checkpoint.is_by_content(), "{checkpoint:?}");
    checkpoint.index
}

#[tokio::test(start_paused = true)]
async fn a_chain_costs_two_records_and_ends_with_a_journal() {
    let connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
    let primary = primary();
    replicate(&connection, &primary, 120).await;
    assert_eq!(assert_ledger(&connection.keys, &primary).await, RaftIndex(120));
    assert_eq!(checkpoint(&connection.keys).ledger.grouped, 0);
    let ledger = reserved::ledger(STREAM);
    let state = connection.keys.state();
    let records = state.keys.keys().filter(|key| ledger.contains(key)).count();
    // The fake standby accepts chains of 8 transactions.
    assert!(records <= 2 * 120 / 8 + 2, "{records}");
}

/// Crashes leave the checkpoint inside groups.
#[tokio::test(start_paused = true)]
async fn a_cached_ledger_is_brought_to_the_same_state_as_a_new_one() {
    let primary = primary();
    let mut in_groups = 0;
    let end = primary.log.len() as u64;
    for call in 2..24 {
        let crash = [(call, Event::Crash(true))];
        let connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, crash);
        let cache = LedgerCache::default();
        let mut standby = connection.keys.clone();
        let mut compare = async || {
            let new = read_recorded_state(&mut standby, STREAM, LedgerParts::Everything).await;
            let new = new.unwrap();
            let cached = cache.read(&mut standby, STREAM).await.unwrap();
            let [new, cached] = [&new, &cached].map(|loaded| format!("{:?}", loaded.state));
            assert_eq!(new, cached, "call {call}");
        };
        let first = connection.for_another_instance();
        let dead = first.crash_token();
        dead.run_until_cancelled(replicate(&first, &primary, 100)).await;
        in_groups += usize::from(checkpoint(&connection.keys).ledger.grouped > 0);
        compare().await;
        for up_to in [110, end] {
            replicate(&connection.for_another_instance(), &primary, up_to).await;
            compare().await;
        }
    }
    assert!(in_groups > 5, "{in_groups}");
}

#[tokio::test(start_paused = true)]
async fn ledger_matches_the_checkpoint_after_a_crash_in_a_group() {
    let primary = primary();
    let mut in_groups = 0;
    let end = primary.log.len() as u64;
    for call in (2..24).chain(145..160) {
        let standby = stream::limited(FakeStandby::new());
        let connection =
            FaultyConnection::new(standby, Counted::Writes, [(call, Event::Crash(true))]);
        let first = connection.for_another_instance();
        let dead = first.crash_token();
        dead.run_until_cancelled(replicate(&first, &primary, end)).await;
        if checkpoint(&connection.keys).ledger.grouped > 0 {
            in_groups += 1;
            assert_ledger(&connection.keys, &primary).await;
        }
        let live = async |connection: &FaultyConnection, _| {
            Box::pin(replicate(connection, &primary, end)).await
        };
        restart_until_done(&connection, &format!("call {call}"), live).await;
        assert_eq!(assert_ledger(&connection.keys, &primary).await, RaftIndex(end));
        assert_eq!(checkpoint(&connection.keys).ledger.grouped, 0, "call {call}");
    }
    assert!(in_groups > 15, "{in_groups}");
}

/// With `ETCD_SYNCER_TEST_STORE` set to a directory, also writes a new fixture there.
#[tokio::test(start_paused = true)]
async fn a_stored_group_is_resumed() {
    let primary = primary();
    if let Some(directory) = std::env::var_os("ETCD_SYNCER_TEST_STORE") {
        let connection =
            FaultyConnection::new(FakeStandby::new(), Counted::Writes, [(14, Event::Crash(true))]);
        let dead = connection.crash_token();
        dead.run_until_cancelled(replicate(&connection, &primary, 40)).await;
        std::fs::write(Path::new(&directory).join("in-a-group.txt"), text_of(&connection.keys))
            .unwrap();
    }
    let standby = stored("format-6", "in-a-group");
    assert!(checkpoint(&standby).ledger.grouped > 1);
    assert_ledger(&standby, &primary).await;
    let connection = FaultyConnection::new(standby, Counted::Writes, []);
    replicate(&connection, &primary, 40).await;
    assert_eq!(assert_ledger(&connection.keys, &primary).await, RaftIndex(40));
}
