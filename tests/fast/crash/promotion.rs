//! Crash tests for promotion: after a crash or a lost response at any call, running the command
//! again must produce the same promoted standby.

use std::collections::BTreeMap;
use std::future::ready;

use bytes::Bytes;
use etcd_syncer::command::switchover::ClientImpact;
use etcd_syncer::command::switchover::open_standby::{Opened, OutgoingPrimary, open};
use etcd_syncer::command::switchover::step_timings::Steps;
use etcd_syncer::etcd::ids::LeaseId;
use etcd_syncer::exit::{Exit, Fatal};
use etcd_syncer::ledger::LedgerSizes;
use etcd_syncer::ledger::checkpoint::{Phase, Promotion, PromotionStep, StreamRecord};
use etcd_syncer::pipeline::reserved;
use etcd_syncer::replica::{Promoting, RevisionMode, promoted_user, read_record};
use etcd_syncer::standby::{Auth as _, Leases as _};

use super::connection::{Counted, EVENTS, Event, FaultyConnection};
use super::instance::{self, Process, STREAM, Setup};
use super::restart_until_done;
use crate::fast::auth_model::SYNCER_USER;
use crate::fast::fake_standby::FakeStandby;
use crate::fast::requests::{
    add_user, delete, enable_auth, grant, grant_role, log, put, put_all, revoke,
};

/// A primary that is lost, as in a failover.
const PRIMARY: OutgoingPrimary = OutgoingPrimary {
    seen_revision: 100,
    can_resume: false,
};

/// A standby whose ledger has users, and leases with and without keys.
async fn standby() -> FaultyConnection {
    let way = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
    let setup = Setup {
        sizes: LedgerSizes::default(),
        at_a_time: 4,
        revisions: RevisionMode::Any,
    };
    let mut process = Process::begin(way.clone(), setup).await;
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
    way
}

async fn standby_with_events(events: &[(usize, Event)]) -> FaultyConnection {
    let before = standby().await;
    let mut way = FaultyConnection::new(before.keys, Counted::Writes, events.iter().copied());
    way.users = before.users;
    way
}

pub(super) async fn promote(way: &FaultyConnection) -> Result<Opened, Fatal> {
    promote_after(way, PRIMARY).await
}

pub(super) async fn promote_after(
    way: &FaultyConnection,
    primary: OutgoingPrimary,
) -> Result<Opened, Fatal> {
    let mut promoting = fence(way).await?;
    open(
        &mut promoting,
        Some(SYNCER_USER),
        primary,
        ready(Ok(())),
        &mut Steps::new(&mut |_| {}),
    )
    .await
}

/// Starts a promotion, or resumes an unfinished one.
async fn fence(way: &FaultyConnection) -> Result<Promoting<FaultyConnection>, Fatal> {
    let mut standby = way.clone();
    if !way.users.state().model.allows_syncer() {
        standby.log_in_as_user(&promoted_user(SYNCER_USER));
    }
    let record = loop {
        if let Ok(record) = read_record(&mut standby, STREAM).await {
            break record;
        }
    };
    let (record, guard) = record.unwrap();
    match record.unwrap().promotion() {
        Some(begun) => Promoting::resume(standby, STREAM, (begun, guard)).await,
        None => Ok(instance::claim_keeping_alignment(standby)
            .await?
            .fence()
            .await?),
    }
}

pub(super) fn begun(way: &FaultyConnection) -> Option<Promotion> {
    let state = way.keys.state();
    if let Some(separate) = state.keys.get(&reserved::promotion_key(STREAM)) {
        assert_eq!(state.keys.get(&reserved::checkpoint_key(STREAM)), None);
        return Some(Promotion::decode_separate(&separate.value, separate.created).unwrap());
    }
    let record = &state.keys[&reserved::checkpoint_key(STREAM)].value;
    StreamRecord::decode(record).unwrap().promotion()
}

/// The client keys with their values and leases, and the promotion's current step.
fn end(way: &FaultyConnection) -> (BTreeMap<Bytes, (Bytes, LeaseId)>, PromotionStep) {
    let step = begun(way).unwrap().step;
    let state = way.keys.state();
    let ours = reserved::range();
    let keys = state.keys.iter().filter(|(key, _)| !ours.contains(key));
    let keys = keys.map(|(key, kept)| (key.clone(), (kept.value.clone(), kept.lease)));
    (keys.collect(), step)
}

/// Promotes with these faults, checks the result, and returns the names of the calls.
async fn run(events: &[(usize, Event)]) -> Vec<&'static str> {
    let name = format!("{events:?}");
    let way = standby_with_events(events).await;
    let live = async |way: &FaultyConnection, _| {
        // A lost response makes the command fail, and the operator runs it again.
        while let Err(error) = promote(way).await {
            assert_eq!(error.exit, Exit::StandbyRefuses, "{name}: {error}");
        }
    };
    restart_until_done(&way, &name, live).await;
    let (keys, step) = end(&way);
    let leases: Vec<(&str, i64)> = keys
        .iter()
        .map(|(key, (_, lease))| (std::str::from_utf8(key).unwrap(), lease.0))
        .collect();
    let expected = [("a", 1), ("b", 1), ("d", 0), ("e", 2), ("f", 2)];
    assert_eq!(
        (leases.as_slice(), step),
        (&expected[..], PromotionStep::Open),
        "{name}"
    );
    let state = way.keys.state();
    assert_eq!(state.leases.len(), 3, "{name}: {:?}", state.leases);
    assert!(state.compacted > PRIMARY.seen_revision + 1, "{name}");
    let users = &way.users.state().model.users;
    assert!(!users.contains_key(SYNCER_USER), "{name}");
    way.call_names()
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
    let way = standby().await;
    let other = way.for_another_instance();
    let (one, two) = tokio::join!(promote(&way), promote(&other));
    let opened = [one, two].into_iter().flatten();
    let advice: Vec<ClientImpact> = opened.map(|opened| opened.clients).collect();
    assert!(advice.contains(&ClientImpact::Ahead), "{advice:?}");
    assert_eq!(end(&way).1, PromotionStep::Open);
}

#[tokio::test(start_paused = true)]
async fn promotion_fences_the_running_instance() {
    let way = standby().await;
    let late = instance::claim_standby(way.clone()).await.unwrap();
    promote(&way).await.unwrap();
    let refused = late.fence().await.unwrap_err();
    assert_eq!(Fatal::from(refused).exit, Exit::Fenced);
    let again = instance::claim_standby(way.clone()).await.unwrap_err();
    assert!(again.message.contains("promoted"), "{again}");
}

/// After a crash at any call, the promotion can be aborted and the stream resumed.
#[tokio::test(start_paused = true)]
async fn promotion_can_be_aborted_until_the_standby_accepts_clients() {
    for call in 0.. {
        let way = standby_with_events(&[(call, Event::Crash(true))]).await;
        let dead = way.crash_token();
        let is_done = tokio::select! {
            done = promote(&way) => done.is_ok(),
            () = dead.cancelled() => false,
        };
        let way = way.for_another_instance();
        if begun(&way).is_none() {
            continue;
        }
        if is_done || end(&way).1 == PromotionStep::Open {
            assert!(call > 8, "{call}");
            return;
        }
        while let Err(error) = take_back(&way).await {
            assert_eq!(error.exit, Exit::StandbyRefuses, "{call}: {error}");
        }
        let replica = instance::claim_standby(way.clone()).await.unwrap();
        assert_eq!(replica.checkpoint().phase, Phase::Streaming, "{call}");
        let state = way.keys.state();
        assert!(state.keys.values().all(|kept| kept.lease == LeaseId(0)));
    }
}

/// The leases expired while the promotion was interrupted.
#[tokio::test(start_paused = true)]
async fn keys_that_a_frozen_primary_still_has_are_not_lost() {
    let way = standby().await;
    let mut promoting = fence(&way).await.unwrap();
    promoting.grant_leases().await.unwrap();
    promoting.attach_keys().await.unwrap();
    way.keys.clone().revoke(&[LeaseId(2)]).await.unwrap();

    let frozen = OutgoingPrimary {
        can_resume: true,
        ..PRIMARY
    };
    let refused = promote_after(&way, frozen).await.unwrap_err();
    assert!(refused.message.contains("2 keys expired"), "{refused}");
    assert_ne!(end(&way).1, PromotionStep::Open);
    let lost = promote(&way.for_another_instance()).await.unwrap().leases;
    assert_eq!((lost.keys, lost.missing), (2, 2));
}

/// One lease was granted in advance and has since expired on the primary. The other belongs to
/// another client, which attached a replicated key to it.
#[tokio::test(start_paused = true)]
async fn only_leases_without_keys_are_revoked() {
    let way = standby().await;
    let [ahead, theirs] = [8, 9].map(LeaseId);
    let granted = way.keys.clone().grant(&[(ahead, 60), (theirs, 60)]).await;
    assert_eq!(granted, [Ok(()), Ok(())]);
    way.keys.state().keys.get_mut(&b"d"[..]).unwrap().lease = theirs;
    promote(&way).await.unwrap();
    let standby = way.keys.state();
    let exists = [ahead, theirs].map(|lease| standby.leases.contains_key(&lease));
    assert_eq!(exists, [false, true]);
    assert!(standby.keys.contains_key(&b"d"[..]));
}

/// Clients of another stream use a lease id that the primary also has, and have keys attached to
/// it.
#[tokio::test(start_paused = true)]
async fn lease_in_use_by_other_clients_is_shared() {
    let way = standby().await;
    let shared = way.keys.clone().grant(&[(LeaseId(1), 7_777)]).await;
    assert_eq!(shared, [Ok(())]);
    way.keys.state().keys.get_mut(&b"d"[..]).unwrap().lease = LeaseId(1);
    promote(&way).await.unwrap();
    let (keys, _) = end(&way);
    let held = ["a", "b", "d"].map(|key| keys[key.as_bytes()].1);
    assert_eq!(held, [LeaseId(1); 3]);
}

async fn take_back(way: &FaultyConnection) -> Result<(), Fatal> {
    fence(way).await?.abort(Some(SYNCER_USER)).await.map(drop)
}
