//! Crash tests for promotion: after a crash or a lost response at any call, running the command
//! again must produce the same promoted standby.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_fakes::auth_model::SYNCER_USER;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::ledger::checkpoint::{Phase, Promotion, PromotionStep, StreamRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_moves::ClientImpact;
use etcd_syncer_moves::open_standby::{self, Opened, OutgoingPrimary};
use etcd_syncer_moves::step_timings::StepLog;
use etcd_syncer_replica::standby::{Auth as _, Leases as _};
use etcd_syncer_replica::{Promoting, RevisionMode, SeenRevisions, promoted_user, read_record};

use super::connection::{Counted, EVENTS, Event, FaultyConnection};
use super::instance::{self, Process, STREAM, Setup};
use super::restart_until_done;
use crate::requests::{
    add_user, delete, enable_auth, grant, grant_role, log, put, put_all, revoke,
};

/// A primary that is lost, as in a failover.
const PRIMARY: OutgoingPrimary =
    OutgoingPrimary { seen: SeenRevisions::up_to(100), can_resume: false, needs_exact_keys: false };

/// A standby whose ledger has users, and leases with and without keys.
async fn standby() -> FaultyConnection {
    let connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
    let setup = Setup { sizes: LedgerSizes::default(), at_a_time: 4, revisions: RevisionMode::Any };
    let mut process = Process::begin(connection.clone(), setup).await;
    let entries = log([
        grant(1),
        grant(2),
        grant(3),
        put("a", "1", 1),
        put("b", "2", 1),
        put("c", "3", 2),
        put("d", "4", 0),
        put_all(["e", "f"], "5", 2),
        delete("c", ""),
        grant(4),
        put("g", "6", 4),
        revoke(4),
        add_user("root", "hash of root"),
        grant_role("root", "root"),
        // The primary is itself a promoted standby of an earlier stream.
        add_user(&promoted_user(SYNCER_USER), "hash of an old password"),
        grant_role(&promoted_user(SYNCER_USER), "root"),
        enable_auth(),
    ]);
    process.stream(entries).await;
    connection
}

async fn standby_with_events(events: &[(usize, Event)]) -> FaultyConnection {
    let before = standby().await;
    let mut connection =
        FaultyConnection::new(before.keys, Counted::Writes, events.iter().copied());
    connection.users = before.users;
    connection
}

pub(super) async fn promote(connection: &FaultyConnection) -> Result<Opened, Fatal> {
    Box::pin(promote_after(connection, PRIMARY)).await
}

pub(super) async fn promote_after(
    connection: &FaultyConnection,
    primary: OutgoingPrimary,
) -> Result<Opened, Fatal> {
    let mut promoting = Box::pin(fence(connection)).await?;
    let mut show = |_: &_| {};
    let steps = &mut StepLog::new(&mut show);
    promoting.change_user(SYNCER_USER).await?;
    if !promoting.record().is_open() {
        Box::pin(open_standby::attach(&mut promoting, primary, steps)).await?;
        open_standby::check_leases(&mut promoting, primary, &Default::default(), steps).await?;
    }
    let opening = open_standby::open(&mut promoting, steps).await?;
    opening.inspect(&mut promoting, primary, steps).await
}

/// Starts a promotion, or resumes an unfinished one.
async fn fence(connection: &FaultyConnection) -> Result<Promoting<FaultyConnection>, Fatal> {
    let mut standby = connection.clone();
    if !connection.users.state().model.allows_syncer() {
        standby.log_in_as_user(&promoted_user(SYNCER_USER));
    }
    let record = loop {
        if let Ok(record) = read_record(&mut standby, STREAM).await {
            break record;
        }
    };
    match record.unwrap().decoded().unwrap().promotion() {
        Some(begun) => Promoting::resume(standby, STREAM, begun, fastrand::u64(1..)).await,
        None => Ok(instance::claim_keeping_alignment(standby).await?.fence(None).await?),
    }
}

pub(super) fn started(connection: &FaultyConnection) -> Option<Promotion> {
    let state = connection.keys.state();
    if let Some(separate) = state.keys.get(&reserved::promotion_key(STREAM)) {
        assert_eq!(state.keys.get(&reserved::checkpoint_key(STREAM)), None);
        return Some(Promotion::decode_separate(&separate.value, separate.created).unwrap());
    }
    let record = &state.keys[&reserved::checkpoint_key(STREAM)].value;
    StreamRecord::decode(record).unwrap().promotion()
}

/// The client keys with their values and leases, and the promotion's current step.
fn end(connection: &FaultyConnection) -> (BTreeMap<Bytes, (Bytes, LeaseId)>, PromotionStep) {
    let step = started(connection).unwrap().step;
    let state = connection.keys.state();
    let ours = reserved::range();
    let keys = state.keys.iter().filter(|(key, _)| !ours.contains(key));
    let keys = keys.map(|(key, kept)| (key.clone(), (kept.value.clone(), kept.lease)));
    (keys.collect(), step)
}

/// Promotes with these faults, checks the result, and returns the names of the calls.
async fn run(events: &[(usize, Event)]) -> Vec<&'static str> {
    let name = format!("{events:?}");
    let connection = standby_with_events(events).await;
    let live = async |connection: &FaultyConnection, _| {
        // A lost response makes the command fail, and the operator runs it again.
        while let Err(error) = promote(connection).await {
            assert_eq!(error.cause, Cause::StandbyRefuses, "{name}: {error}");
        }
    };
    restart_until_done(&connection, &name, live).await;
    let (keys, step) = end(&connection);
    let leases: Vec<(&str, i64)> =
        keys.iter().map(|(key, (_, lease))| (std::str::from_utf8(key).unwrap(), lease.0)).collect();
    let expected = [("a", 1), ("b", 1), ("d", 0), ("e", 2), ("f", 2)];
    assert_eq!((leases.as_slice(), step), (&expected[..], PromotionStep::Open), "{name}");
    let state = connection.keys.state();
    assert_eq!(state.leases.len(), 3, "{name}: {:?}", state.leases);
    assert!(state.compacted > PRIMARY.seen.known + 1, "{name}");
    let users = &connection.users.state().model.users;
    assert!(!users.contains_key(SYNCER_USER), "{name}");
    connection.call_names()
}

#[tokio::test(start_paused = true)]
async fn promotion_resumes_after_a_fault_at_any_call() {
    let calls = run(&[]).await.len();
    assert!(calls > 8, "{calls}");
    for call in 0..calls {
        for event in EVENTS {
            run(&[(call, event)]).await;
        }
    }
}

/// etcd does not allow deleting root, so an instance that logs in as root keeps that user.
#[tokio::test(start_paused = true)]
async fn root_is_not_replaced() {
    let mut promoting = fence(&standby().await).await.unwrap();
    assert_eq!(promoting.change_user("root").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn one_of_two_concurrent_promotions_succeeds() {
    let connection = standby().await;
    let other = connection.for_another_instance();
    let (one, two) = tokio::join!(promote(&connection), promote(&other));
    let opened = [one, two].into_iter().flatten();
    let advice: Vec<ClientImpact> = opened.map(|opened| opened.clients).collect();
    assert!(advice.contains(&ClientImpact::Ahead), "{advice:?}");
    assert_eq!(end(&connection).1, PromotionStep::Open);
}

#[tokio::test(start_paused = true)]
async fn promotion_fences_the_running_instance() {
    let connection = standby().await;
    let late = instance::claim_standby(connection.clone()).await.unwrap();
    promote(&connection).await.unwrap();
    let refused = late.fence(None).await.unwrap_err();
    assert_eq!(Fatal::from(refused).cause.exit_code(), 18);
    let again = instance::claim_standby(connection.clone()).await.unwrap_err();
    assert!(again.message.contains("promoted"), "{again}");
}

/// After a crash at any call, the promotion can be aborted and the stream resumed.
#[tokio::test(start_paused = true)]
async fn promotion_can_be_aborted_until_the_standby_accepts_clients() {
    for call in 0.. {
        let connection = standby_with_events(&[(call, Event::Crash(true))]).await;
        let dead = connection.crash_token();
        let is_done = tokio::select! {
            done = promote(&connection) => done.is_ok(),
            () = dead.cancelled() => false,
        };
        let connection = connection.for_another_instance();
        if started(&connection).is_none() {
            continue;
        }
        if is_done || end(&connection).1 == PromotionStep::Open {
            assert!(call > 8, "{call}");
            return;
        }
        while let Err(error) = abort(&connection).await {
            assert_eq!(error.cause, Cause::StandbyRefuses, "{call}: {error}");
        }
        let replica = instance::claim_standby(connection.clone()).await.unwrap();
        assert_eq!(replica.checkpoint().phase, Phase::Streaming, "{call}");
        let state = connection.keys.state();
        assert!(state.keys.values().all(|kept| kept.lease == LeaseId(0)));
    }
}

/// The leases expired while the promotion was interrupted.
#[tokio::test(start_paused = true)]
async fn keys_that_a_frozen_primary_still_has_are_not_lost() {
    let connection = standby().await;
    let mut promoting = fence(&connection).await.unwrap();
    promoting.grant_leases().await.unwrap();
    promoting.attach_keys().await.unwrap();
    connection.keys.clone().revoke(&[LeaseId(2)]).await.unwrap();

    let frozen = OutgoingPrimary { can_resume: true, ..PRIMARY };
    let refused = promote_after(&connection, frozen).await.unwrap_err();
    assert!(refused.message.contains("2 keys (e, f) expired"), "{refused}");
    assert_ne!(end(&connection).1, PromotionStep::Open);
    let lost = promote(&connection.for_another_instance()).await.unwrap().leases;
    assert_eq!((lost.keys, lost.missing), (2, 2));
}

/// One lease was granted in advance and has since expired on the primary. The other belongs to
/// another client, which has attached a key to it.
#[tokio::test(start_paused = true)]
async fn only_leases_without_keys_are_revoked() {
    let connection = standby().await;
    let [ahead, theirs] = [8, 9].map(LeaseId);
    let granted = connection.keys.clone().grant(&[(ahead, 60), (theirs, 60)]).await;
    assert_eq!(granted, [Ok(()), Ok(())]);
    put_foreign_key(&connection, theirs);
    promote(&connection).await.unwrap();
    let standby = connection.keys.state();
    let exists = [ahead, theirs].map(|lease| standby.leases.contains_key(&lease));
    assert_eq!(exists, [false, true]);
    assert!(standby.keys.contains_key(&b"theirs"[..]));
}

/// Clients of another stream use a lease id that the primary also has, and have keys attached to
/// it.
#[tokio::test(start_paused = true)]
async fn lease_in_use_by_other_clients_is_shared() {
    let connection = standby().await;
    let shared = connection.keys.clone().grant(&[(LeaseId(1), 7_777)]).await;
    assert_eq!(shared, [Ok(())]);
    put_foreign_key(&connection, LeaseId(1));
    promote(&connection).await.unwrap();
    let (keys, _) = end(&connection);
    let held = ["a", "b", "theirs"].map(|key| keys[key.as_bytes()].1);
    assert_eq!(held, [LeaseId(1); 3]);
}

fn put_foreign_key(connection: &FaultyConnection, lease: LeaseId) {
    let mut state = connection.keys.state();
    state.put(b"theirs", b"");
    state.keys.get_mut(&b"theirs"[..]).unwrap().lease = lease;
}

pub(super) async fn abort(connection: &FaultyConnection) -> Result<(), Fatal> {
    fence(connection).await?.abort(Some(SYNCER_USER)).await.map(drop)
}
