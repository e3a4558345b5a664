//! A promotion whose process ends at any call, or loses an answer there: whoever runs it again
//! opens the same standby.

use std::collections::BTreeMap;
use std::future::ready;

use bytes::Bytes;
use etcd_syncer::etcd::ids::LeaseId;
use etcd_syncer::exit::{Exit, Fatal};
use etcd_syncer::ledger::Sizes;
use etcd_syncer::ledger::checkpoint::{Phase, Promotion, PromotionStep, StreamRecord};
use etcd_syncer::pipeline::reserved;
use etcd_syncer::replica::standby::{Auth as _, Leases as _};
use etcd_syncer::replica::{Promoting, Revisions, promoted_user, read_record};
use etcd_syncer::switchover::Advice;
use etcd_syncer::switchover::opening::{Opened, OutgoingPrimary, open};
use etcd_syncer::switchover::steps::Steps;

use super::process::{self, Process, STREAM, Setup};
use super::until_through;
use super::way::{Counted, EVENTS, Event, Way};
use crate::fast::auth_model::OURS;
use crate::fast::fake_standby::FakeStandby;
use crate::fast::requests::{
    add_user, delete, enable_auth, grant, grant_role, log, put, put_all, revoke,
};

/// It is lost.
const PRIMARY: OutgoingPrimary = OutgoingPrimary {
    seen: 100,
    can_go_on: false,
};

/// A standby that holds leases with and without keys, and users.
async fn standby() -> Way {
    let way = Way::new(FakeStandby::new(), Counted::Writes, []);
    let setup = Setup {
        sizes: Sizes::default(),
        at_a_time: 4,
        revisions: Revisions::Any,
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
        // The primary was a standby before, of another syncer.
        add_user(&promoted_user(OURS), "hash of an old password"),
        grant_role(&promoted_user(OURS), "root"),
        enable_auth(),
    ]);
    process.stream(entries).await;
    way
}

async fn standby_with_events(events: &[(usize, Event)]) -> Way {
    let before = standby().await;
    let mut way = Way::new(before.keys, Counted::Writes, events.iter().copied());
    way.users = before.users;
    way
}

pub(super) async fn promote(way: &Way) -> Result<Opened, Fatal> {
    promote_after(way, PRIMARY).await
}

pub(super) async fn promote_after(way: &Way, primary: OutgoingPrimary) -> Result<Opened, Fatal> {
    let mut promoting = fence(way).await?;
    open(
        &mut promoting,
        Some(OURS),
        primary,
        ready(Ok(())),
        &mut Steps::new(&mut |_| {}),
    )
    .await
}

/// Begins a promotion, or goes on with one.
async fn fence(way: &Way) -> Result<Promoting<Way>, Fatal> {
    let mut standby = way.clone();
    if !way.users.state().model.lets_us_in() {
        standby.log_in_as_user(&promoted_user(OURS));
    }
    let record = loop {
        if let Ok(record) = read_record(&mut standby, STREAM).await {
            break record;
        }
    };
    let (record, guard) = record.unwrap();
    match record.unwrap().promotion() {
        Some(begun) => Promoting::resume(standby, STREAM, (begun, guard)).await,
        None => Ok(process::take_as_it_is(standby).await?.fence().await?),
    }
}

pub(super) fn begun(way: &Way) -> Option<Promotion> {
    let state = way.keys.state();
    if let Some(separate) = state.keys.get(&reserved::promotion_key(STREAM)) {
        assert_eq!(state.keys.get(&reserved::checkpoint_key(STREAM)), None);
        return Some(Promotion::decode_separate(&separate.value, separate.created).unwrap());
    }
    let record = &state.keys[&reserved::checkpoint_key(STREAM)].value;
    StreamRecord::decode(record).unwrap().promotion()
}

/// Keys with their leases, ours aside, and whether the standby is open.
fn end(way: &Way) -> (BTreeMap<Bytes, (Bytes, LeaseId)>, PromotionStep) {
    let step = begun(way).unwrap().step;
    let state = way.keys.state();
    let ours = reserved::range();
    let keys = state.keys.iter().filter(|(key, _)| !ours.contains(key));
    let keys = keys.map(|(key, kept)| (key.clone(), (kept.value.clone(), kept.lease)));
    (keys.collect(), step)
}

/// Which calls there were.
async fn run(events: &[(usize, Event)]) -> Vec<&'static str> {
    let name = format!("{events:?}");
    let way = standby_with_events(events).await;
    let live = async |way: &Way, _| {
        // An answer that was lost ends the command with a message; a person runs it again.
        while let Err(error) = promote(way).await {
            assert_eq!(error.exit, Exit::StandbyRefuses, "{name}: {error}");
        }
    };
    until_through(&way, &name, live).await;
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
    assert!(state.compacted > PRIMARY.seen + 1, "{name}");
    let users = &way.users.state().model.users;
    assert!(!users.contains_key(OURS), "{name}");
    way.names()
}

#[tokio::test(start_paused = true)]
async fn whoever_goes_on_opens_the_same_standby() {
    let calls = run(&[]).await.len();
    assert!(calls > 8, "{calls}");
    for call in 0..calls {
        for event in EVENTS {
            run(&[(call, event)]).await;
        }
    }
}

/// It cannot be removed, so whoever logs in as root stays root.
#[tokio::test(start_paused = true)]
async fn root_is_not_replaced() {
    let mut promoting = fence(&standby().await).await.unwrap();
    assert_eq!(promoting.change_user("root").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn of_two_that_promote_one_goes_on() {
    let way = standby().await;
    let other = way.of_another();
    let (one, two) = tokio::join!(promote(&way), promote(&other));
    let opened = [one, two].into_iter().flatten();
    let advice: Vec<Advice> = opened.map(|opened| opened.clients).collect();
    assert!(advice.contains(&Advice::Ahead), "{advice:?}");
    assert_eq!(end(&way).1, PromotionStep::Open);
}

#[tokio::test(start_paused = true)]
async fn what_wrote_the_stream_writes_no_more() {
    let way = standby().await;
    let late = process::take(way.clone()).await.unwrap();
    promote(&way).await.unwrap();
    let refused = late.fence().await.unwrap_err();
    assert_eq!(Fatal::from(refused).exit, Exit::Fenced);
    let again = process::take(way.clone()).await.unwrap_err();
    assert!(again.message.contains("promoted"), "{again}");
}

/// A promotion that ended at any call is taken back, and the stream goes on.
#[tokio::test(start_paused = true)]
async fn a_promotion_can_be_taken_back_until_clients_come() {
    for call in 0.. {
        let way = standby_with_events(&[(call, Event::Crash(true))]).await;
        let dead = way.dead();
        let is_done = tokio::select! {
            done = promote(&way) => done.is_ok(),
            () = dead.cancelled() => false,
        };
        let way = way.of_another();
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
        let replica = process::take(way.clone()).await.unwrap();
        assert_eq!(replica.checkpoint().phase, Phase::Streaming, "{call}");
        let state = way.keys.state();
        assert!(state.keys.values().all(|kept| kept.lease == LeaseId(0)));
    }
}

/// The leases ran out while nobody went on with the promotion.
#[tokio::test(start_paused = true)]
async fn keys_that_a_frozen_primary_still_has_are_not_lost() {
    let way = standby().await;
    let mut promoting = fence(&way).await.unwrap();
    promoting.grant_leases().await.unwrap();
    promoting.attach_keys().await.unwrap();
    way.keys.clone().revoke(&[LeaseId(2)]).await.unwrap();

    let frozen = OutgoingPrimary {
        can_go_on: true,
        ..PRIMARY
    };
    let refused = promote_after(&way, frozen).await.unwrap_err();
    assert!(refused.message.contains("2 keys ran out"), "{refused}");
    assert_ne!(end(&way).1, PromotionStep::Open);
    let lost = promote(&way.of_another()).await.unwrap().leases;
    assert_eq!((lost.keys, lost.missing), (2, 2));
}

/// One was granted ahead and has ended on the primary since; the other is somebody's, with a key of
/// the primary.
#[tokio::test(start_paused = true)]
async fn only_leases_without_keys_are_ended() {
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

/// Clients of another stream chose the id of a lease that the primary has, too, and have keys with it.
#[tokio::test(start_paused = true)]
async fn a_lease_that_others_use_is_shared() {
    let way = standby().await;
    let shared = way.keys.clone().grant(&[(LeaseId(1), 7_777)]).await;
    assert_eq!(shared, [Ok(())]);
    way.keys.state().keys.get_mut(&b"d"[..]).unwrap().lease = LeaseId(1);
    promote(&way).await.unwrap();
    let (keys, _) = end(&way);
    let held = ["a", "b", "d"].map(|key| keys[key.as_bytes()].1);
    assert_eq!(held, [LeaseId(1); 3]);
}

async fn take_back(way: &Way) -> Result<(), Fatal> {
    fence(way).await?.abandon(Some(OURS)).await.map(drop)
}
