//! Crash tests for the step of a promotion that restores the order of a lock's candidates.

use bytes::Bytes;
use etcd_syncer_base::exit::Cause;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_replica::RevisionMode;

use super::connection::{Counted, EVENTS, Event, FaultyConnection};
use super::instance::{Process, STREAM, Setup};
use super::promotion::{abort, promote, started};
use super::restart_until_done;
use crate::requests::{grant, log, put};

/// Two locks, each in the primary's order. Each key's value is its name.
const QUEUES: [&[&str]; 2] = [&["a/3", "a/1", "a/2"], &["b/2", "b/1"]];

/// A standby in which all candidates have one create revision, as 0.6.0 could write them.
async fn standby_with_ties(events: &[(usize, Event)]) -> FaultyConnection {
    let connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
    let setup =
        Setup { sizes: LedgerSizes::default(), at_a_time: 100, revisions: RevisionMode::Any };
    let candidates = QUEUES.concat();
    let puts = candidates.iter().map(|key| put(key, key, key[2..].parse().unwrap()));
    let entries = log((1..=3).map(grant).chain(puts));
    let mut process = Process::begin(connection.clone(), setup).await;
    process.stream(entries).await;
    for key in candidates {
        let mut state = connection.keys.state();
        state.keys.get_mut(key.as_bytes()).unwrap().created = 2;
    }
    FaultyConnection::new(connection.keys, Counted::Writes, events.iter().copied())
}

/// Requires that no value is lost or left behind, and returns whether each queue is in order.
fn is_in_order(connection: &FaultyConnection, run: &str) -> bool {
    let state = connection.keys.state();
    let saved = reserved::saved_candidates(STREAM);
    assert!(!state.keys.keys().any(|key| saved.contains(key)), "{run}");
    let created = |key: &&'static str| {
        let stored = state.keys.get(key.as_bytes());
        let stored = stored.unwrap_or_else(|| panic!("{run}: {key} is lost"));
        assert_eq!(stored.value, Bytes::from(*key), "{run}");
        stored.created
    };
    let queues = QUEUES.map(|queue| Vec::from_iter(queue.iter().map(created)));
    queues.iter().all(|queue| queue.is_sorted_by(|one, next| one < next))
}

async fn promote_with(events: &[(usize, Event)]) -> usize {
    let run = format!("{events:?}");
    let connection = standby_with_ties(events).await;
    assert!(!is_in_order(&connection, &run));
    let live = async |connection: &FaultyConnection, _| {
        while let Err(error) = promote(connection).await {
            assert_eq!(error.cause, Cause::StandbyRefuses, "{run}: {error}");
        }
    };
    restart_until_done(&connection, &run, live).await;
    assert!(is_in_order(&connection, &run), "{run}");
    connection.call_names().len()
}

#[tokio::test(start_paused = true)]
async fn the_order_is_restored_after_a_fault_at_any_call() {
    for call in 0..promote_with(&[]).await {
        for event in EVENTS {
            promote_with(&[(call, event)]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_abort_after_any_call_loses_no_candidate() {
    let mut interrupted_while_deleted = 0;
    for call in 0..promote_with(&[]).await {
        let connection = standby_with_ties(&[(call, Event::Crash(true))]).await;
        let dead = connection.crash_token();
        dead.run_until_cancelled(promote(&connection)).await;
        let connection = connection.for_another_instance();
        if started(&connection).is_none_or(|promotion| promotion.is_open()) {
            continue;
        }
        let is_deleted = !connection.keys.state().keys.contains_key(&b"a/1"[..]);
        interrupted_while_deleted += usize::from(is_deleted);
        abort(&connection).await.unwrap();
        is_in_order(&connection, &format!("call {call}"));
    }
    assert!(interrupted_while_deleted > 0);
}
