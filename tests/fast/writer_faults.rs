//! Tests the real `StreamWriter` against a fake standby, with every kind of fault at every call.
//! Each batch must be applied exactly once and in order, and none after another writer has changed
//! the checkpoint.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::Message;
use etcd_syncer_fakes::fake_standby::{CLUSTER, FOREIGN_CHECKPOINT, FakeStandby, Fault};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::plan::{Nested, Put, Write, nest};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::Value;
use etcd_syncer_model::pipeline::scope::{Prefixes, Scope};
use etcd_syncer_replica::standby::{Failure, Guard, Standby};
use etcd_syncer_replica::{
    Claim, Contact, ContactError, StreamWriter, WriteError as Error, first_contact,
};
use tokio::sync::watch;

const PRIMARY: ClusterId = ClusterId(1);
const MEMBER: MemberId = MemberId(2);
const STREAM: &str = "s";
/// Longer than any retry delay of the writer: a call that takes this long has crashed.
const CRASHED: Duration = Duration::from_secs(3600);

fn put(key: &'static str, value: &'static str) -> Write {
    Write::Put(Put { key: key.into(), value: Value::Given(value.into()), lease: LeaseId(0) })
}

fn kept(key: &'static str) -> Write {
    Write::Put(Put { key: key.into(), value: Value::Kept, lease: LeaseId(0) })
}

fn delete(start: &'static str, end: &'static str) -> Write {
    Write::Delete(KeyRange::between(start.into(), end.into()).unwrap())
}

/// The batches of every run. The first is the first contact, which writes only the checkpoint.
fn batches() -> Vec<Vec<Write>> {
    vec![
        vec![],
        vec![put("a", "1"), put("b", "1")],
        vec![kept("a"), put("c", "2")],
        vec![delete("b", "d")],
        vec![put("b", "4")],
        vec![],
        vec![delete("b", "c"), kept("a"), put("z", "6")],
    ]
}

fn checkpoint(process: u64, batch: usize) -> Checkpoint {
    let number = u64::try_from(batch).unwrap();
    Checkpoint {
        member: MEMBER.into(),
        index: RaftIndex(number),
        term: Term(1),
        writer: process,
        batch: number,
        ..Checkpoint::initial(PRIMARY, [0; 32], Prefixes::default())
    }
}

fn nested(batch: &[Write]) -> Vec<Nested<Write>> {
    nest(batch.to_vec(), 127).unwrap()
}

fn key() -> Bytes {
    reserved::checkpoint_key(STREAM)
}

/// How an instance ended.
#[derive(Debug)]
enum Ended {
    /// All batches are written.
    Done,
    Crashed,
    Failed(Error),
}

fn claim(primary: ClusterId, scope: &Scope) -> Claim<'_> {
    let stream = STREAM;
    Claim { stream, primary, scope }
}

async fn contact(standby: &mut FakeStandby) -> Option<Contact> {
    let scope = Scope::all();
    loop {
        let claim = claim(PRIMARY, &scope);
        let asked = first_contact(standby, &claim);
        match tokio::time::timeout(CRASHED, asked).await {
            Ok(Ok(contact)) => return Some(contact),
            Ok(Err(ContactError::Unreachable(_))) => {}
            Ok(Err(error)) => panic!("{error}"),
            Err(_) => return None,
        }
    }
}

/// Runs one instance, from first contact until it finishes, fails or crashes.
async fn process(standby: &FakeStandby, number: u64) -> Ended {
    let mut standby = standby.clone();
    let Some(contact) = contact(&mut standby).await else {
        return Ended::Crashed;
    };
    let first = contact.checkpoint.map_or(0, |c| c.index.0 + 1);
    let (standby_error, seen) = watch::channel(None);
    let mut writer = StreamWriter::new(standby, key(), contact.guard, standby_error);
    let done = usize::try_from(first).unwrap();
    for (batch, writes) in batches().iter().enumerate().skip(done) {
        let checkpoint = checkpoint(number, batch);
        let write = writer.write(nested(writes), checkpoint.encode());
        match tokio::time::timeout(CRASHED, write).await {
            Ok(Ok(_)) => assert_eq!(*seen.borrow(), None, "the error was not cleared"),
            Ok(Err(error)) => return Ended::Failed(error),
            Err(_) => return Ended::Crashed,
        }
    }
    Ended::Done
}

/// Each key's value and version after the first `count` batches.
fn contents_after(count: usize) -> BTreeMap<Bytes, (Bytes, i64)> {
    let mut keys: BTreeMap<Bytes, (Bytes, i64)> = BTreeMap::new();
    for write in batches()[..count].iter().flatten() {
        match write {
            Write::Delete(range) => keys.retain(|key, _| !range.contains(key)),
            Write::Put(put) => {
                let (value, version) = keys.entry(put.key.clone()).or_default();
                *version += 1;
                if let Value::Given(given) = &put.value {
                    value.clone_from(given);
                }
            }
        }
    }
    keys
}

/// Returns the numbers of the applied batches in order. Checks that the standby contains exactly
/// their writes.
fn applied(standby: &FakeStandby) -> Vec<u64> {
    standby.deliver_delayed();
    let state = standby.state();
    let decoded = state.history.iter().map(|c| Checkpoint::decode(c).unwrap());
    let batches: Vec<u64> = decoded.map(|checkpoint| checkpoint.index.0).collect();
    let ours = reserved::range();
    let contents: BTreeMap<_, _> = state
        .keys
        .iter()
        .filter(|(key, _)| !ours.contains(key))
        .map(|(key, kept)| (key.clone(), (kept.value.clone(), kept.version)))
        .collect();
    assert_eq!(contents, contents_after(batches.len()));
    batches
}

fn in_order(count: usize) -> Vec<u64> {
    (0..).take(count).collect()
}

fn temporary() -> Vec<Fault> {
    let failed = |kind: fn(Message) -> Failure| Fault::Fails(kind("told to".into()));
    vec![
        Fault::LostRequest,
        Fault::LostResponse,
        Fault::Late(1),
        Fault::Late(2),
        Fault::Late(3),
        Fault::Late(5),
        Fault::Duplicated(1),
        Fault::LostResponseDuplicated(1),
        Fault::LostResponseDuplicated(3),
        Fault::NoSpaceApplied,
        failed(Failure::NotApplied),
        failed(Failure::NoSpace),
        failed(Failure::Unknown),
    ]
}

/// The calls before the first batch, which read the cluster id, the checkpoint, the promotion
/// record, other streams, existing keys, and the limit on operations.
const CONTACT_CALLS: usize = 6;
/// More calls than any run with one or two faults makes.
const CALLS: usize = CONTACT_CALLS + 7 + 5;

/// Faults at least this many calls apart cannot interact.
const FAULT_DISTANCE_MAX: usize = 9;

#[tokio::test(start_paused = true)]
async fn every_placement_of_one_or_two_faults_writes_each_batch_once() {
    let mut runs = 0;
    for (at, fault) in places(&temporary()) {
        for (later, other) in places(&temporary()) {
            // Two equal faults at the same call stand for a single fault.
            if !(at..at + FAULT_DISTANCE_MAX).contains(&later) || (later == at && other != fault) {
                continue;
            }
            let faults = [(at, fault.clone()), (later, other.clone())];
            let standby = FakeStandby::with_faults(faults);
            let ended = process(&standby, 7).await;
            let run = format!("{fault:?} at {at}, {other:?} at {later}");
            assert!(matches!(ended, Ended::Done), "{run}: {ended:?}");
            assert_eq!(applied(&standby), in_order(batches().len()), "{run}");
            runs += 1;
        }
    }
    println!("{runs} runs");
}

fn places(faults: &[Fault]) -> impl Iterator<Item = (usize, Fault)> {
    (0..CALLS).flat_map(|at| faults.iter().map(move |fault| (at, fault.clone())))
}

/// An instance crashes at any call, and the next resumes from the checkpoint. A delayed request of
/// the first instance can fence the second, which then writes nothing; the third succeeds.
#[tokio::test(start_paused = true)]
async fn crash_at_any_call_loses_and_duplicates_nothing() {
    let crashes = [
        Fault::CrashBefore,
        Fault::CrashAfter,
        Fault::CrashLate(1),
        Fault::CrashLate(2),
        Fault::CrashLate(3),
        Fault::CrashLate(5),
        Fault::CrashLate(6),
        Fault::CrashLate(9),
    ];
    for (at, crash) in places(&crashes) {
        for (later, fault) in places(&[temporary(), crashes.to_vec()].concat()) {
            if !(at + 1..at + FAULT_DISTANCE_MAX).contains(&later) {
                continue;
            }
            let run = format!("{crash:?} at {at}, {fault:?} at {later}");
            let standby = FakeStandby::with_faults([(at, crash.clone()), (later, fault)]);
            let mut ends = Vec::new();
            loop {
                let number = u64::try_from(ends.len()).unwrap() + 1;
                match process(&standby, number).await {
                    Ended::Done => break,
                    Ended::Failed(
                        why @ (Error::Refused(_) | Error::TakenOver { .. } | Error::Unsafe(_)),
                    ) => {
                        panic!("{run}: {why}")
                    }
                    ended @ (Ended::Crashed
                    | Ended::Failed(
                        Error::Fenced { .. } | Error::Promoted | Error::Emptied { .. },
                    )) => {
                        ends.push(ended);
                    }
                }
                assert!(ends.len() <= 4, "{run}: {ends:?}");
            }
            assert_eq!(applied(&standby), in_order(batches().len()), "{run}");
        }
    }
}

/// Another client overwrites or deletes the checkpoint at any call, with another fault before or
/// after. The writer must be fenced, and must write nothing afterwards.
#[tokio::test(start_paused = true)]
async fn another_writer_at_any_call_fences_the_stream() {
    for (at, interference) in places(&[Fault::OtherWriter, Fault::Deleted]) {
        // Before these calls, the writer has no checkpoint that could be changed.
        if !(CONTACT_CALLS + 1..=CONTACT_CALLS + 6).contains(&at) {
            continue;
        }
        for (place, fault) in places(&temporary()) {
            if place == at || place <= CONTACT_CALLS {
                continue;
            }
            let run = format!("{interference:?} at {at}, {fault:?} at {place}");
            let standby = FakeStandby::with_faults([(at, interference.clone()), (place, fault)]);
            let ended = process(&standby, 7).await;
            assert!(
                matches!(
                    ended,
                    Ended::Failed(Error::Fenced { .. } | Error::Promoted | Error::Emptied { .. })
                ),
                "{run}: {ended:?}"
            );
            let done = applied(&standby);
            assert_eq!(done, in_order(done.len()), "{run}");
            assert!(done.len() <= at - CONTACT_CALLS, "{run}: {done:?}");
            let state = standby.state();
            let found = state.keys.get(&key()).map(|kept| kept.value.as_ref());
            let theirs = (interference == Fault::OtherWriter).then_some(FOREIGN_CHECKPOINT);
            assert_eq!(found, theirs, "{run}");
        }
    }
}

fn writer(standby: &FakeStandby, guard: Guard) -> StreamWriter<FakeStandby> {
    let (standby_error, _) = watch::channel(None);
    StreamWriter::new(standby.clone(), key(), guard, standby_error)
}

#[tokio::test(start_paused = true)]
async fn rejected_batch_fails_and_the_next_can_succeed() {
    for failure in [
        Failure::TooLarge("told to".into()),
        Failure::TooManyOps("told to".into()),
        Failure::Diverged("told to".into()),
        Failure::Refused("told to".into()),
    ] {
        let standby = FakeStandby::with_faults([(0, Fault::Fails(failure.clone()))]);
        let mut writer = writer(&standby, Guard::EmptyScope);
        let refused = writer.write(vec![], checkpoint(7, 0).encode()).await;
        let expected = match failure {
            Failure::TooLarge(why) => {
                Failure::TooLarge(why.with_hint("set --max-request-bytes=2048 on the standby"))
            }
            other => other,
        };
        assert_eq!(refused, Err(Error::Refused(expected)));
        assert!(applied(&standby).is_empty());
        let written = writer.write(vec![], checkpoint(7, 0).encode()).await.unwrap();
        assert_eq!((written.revision, written.attempts), (2, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_appear_after_first_contact_are_not_written_over() {
    let standby = FakeStandby::new();
    standby.state().put(b"a", b"somebody's");
    let mut writer = writer(&standby, Guard::EmptyScope);
    let error = writer.write(vec![], checkpoint(7, 0).encode()).await.unwrap_err();
    assert!(error.to_string().contains("keys were written"), "{error}");
    assert!(standby.state().history.is_empty());
}

/// While a write keeps failing, the writer publishes the error, retries at a bounded rate, and
/// switches endpoints where that can help.
#[tokio::test(start_paused = true)]
async fn error_is_reported_while_a_write_is_retried() {
    let no_space = Failure::NoSpace("told to".into());
    let not_applied = Failure::NotApplied("told to".into());
    for (failure, changes) in [(no_space, 0..1), (not_applied, 240..660)] {
        let faults = (0..1_000).map(|call| (call, Fault::Fails(failure.clone())));
        let standby = FakeStandby::with_faults(faults);
        let (standby_error, seen) = watch::channel(None);
        let guard = Guard::EmptyScope;
        let mut writer = StreamWriter::new(standby.clone(), key(), guard, standby_error);
        let first = checkpoint(7, 0);
        {
            let write = writer.write(vec![], first.encode());
            let waited = tokio::time::timeout(Duration::from_secs(120), write).await;
            assert!(waited.is_err(), "{waited:?}");
        }
        let published = seen.borrow().clone().map(|error| error.message);
        assert_eq!(published.as_deref(), Some(&*failure.to_string()));
        let calls = standby.state().calls;
        // The retry delay grows to at most half a second.
        assert!((240..660).contains(&calls), "{calls} calls");
        assert!(changes.contains(&standby.state().endpoint_changes));
    }
}

#[tokio::test]
async fn first_contact_rejects_a_standby_that_is_the_primary() {
    let mut standby = FakeStandby::new();
    assert_eq!(standby.about().await.unwrap().cluster, CLUSTER);
    let scope = Scope::all();
    let same = first_contact(&mut standby, &claim(CLUSTER, &scope)).await;
    assert_eq!(same, Err(ContactError::same_cluster(CLUSTER)));
}

/// Calls that cannot carry a guard are preceded by this check of the checkpoint.
#[tokio::test(start_paused = true)]
async fn checkpoint_check_retries_and_detects_another_writer() {
    let faults =
        [(1, Fault::LostResponse), (2, Fault::Fails(Failure::NotApplied("no leader".into())))];
    let standby = FakeStandby::with_faults(faults);
    let mut writer = writer(&standby, Guard::EmptyScope);
    writer.write(vec![], checkpoint(7, 0).encode()).await.unwrap();
    assert_eq!(writer.check_fence().await, Ok(()));
    standby.state().put(&key(), FOREIGN_CHECKPOINT);
    let fenced = writer.check_fence().await;
    assert!(
        matches!(fenced, Err(Error::Fenced { .. } | Error::Promoted | Error::Emptied { .. })),
        "{fenced:?}"
    );
    standby.state().clear();
    let fenced = writer.check_fence().await;
    assert!(
        matches!(fenced, Err(Error::Fenced { .. } | Error::Promoted | Error::Emptied { .. })),
        "{fenced:?}"
    );
}
