//! Tests of the whole pipeline, from raft entries to batches.

use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Term};
use etcd_syncer_base::etcd::pb::etcdpb::{self, InternalRaftRequest};
use etcd_syncer_base::etcd::schema::DEPTH_MAX;
use prost::Message as _;

use super::deferred_batches::{BUFFERED_ENTRIES_MAX, FROZEN_CHECKPOINT_DELAY, MERGE_DELAY};
use super::*;
use crate::pipeline::entry::Committed;
use crate::pipeline::plan::{Put, Write};
use crate::pipeline::resolve::{
    AuthState, DigestKey, Position, ResolverSettings, Rules, Value, Version,
};
use crate::pipeline::scope;

const LIMITS: BatchLimits =
    BatchLimits { batch_ops_max: 100, batch_bytes_max: 1 << 20, txn_ops_max: 128 };

pub(super) fn settings() -> ResolverSettings {
    ResolverSettings {
        digest_key: DigestKey::new(&[7; 32]),
        lease_ttl_min: 2,
        rules: Rules::of(Version::new(3, 6, 14)).unwrap(),
        voters: 1,
    }
}

fn pipeline(policy: HistoryPolicy) -> Pipeline {
    scoped(Scope::all(), policy)
}

fn scoped(scope: Scope, policy: HistoryPolicy) -> Pipeline {
    let state = PrimaryState::new(settings(), Position::START);
    Pipeline::new(state, Arc::new(scope), LIMITS, policy)
}

/// Includes `a/` except for `a/x/`, and rewrites `a/` to `copy/`.
fn part() -> Scope {
    let text = |text: &str| vec![text.to_owned()];
    let prefixes = scope::parse(&text("a/"), &text("a/x/"), &text("a/=copy/"));
    Scope::new(prefixes.unwrap()).unwrap()
}

fn committed(index: u64, request: InternalRaftRequest) -> CommittedEntry {
    let header = etcdpb::RequestHeader { id: index, ..Default::default() };
    let request = InternalRaftRequest { header: Some(header), ..request };
    let data = request.encode_to_vec().into();
    let entry = Committed { index: RaftIndex(index), term: Term(2), kind: 0, data };
    CommittedEntry { entry, members: None }
}

fn put(key: &str, value: &str) -> InternalRaftRequest {
    let key = key.to_owned().into();
    let value = value.to_owned().into();
    let put = etcdpb::PutRequest { key, value, ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

/// A Txn that puts `then` if the value of `key` is greater than `than`.
fn put_if_greater(key: &str, than: &str, then: &str) -> InternalRaftRequest {
    put_if_all_greater(&[key], than, then)
}

fn put_if_all_greater(keys: &[&str], than: &str, then: &str) -> InternalRaftRequest {
    let compare = |key: &&str| etcdpb::Compare {
        result: 1,
        target: 3,
        key: (*key).to_owned().into(),
        target_union: Some(etcdpb::compare::TargetUnion::Value(than.to_owned().into())),
        ..Default::default()
    };
    let put =
        etcdpb::PutRequest { key: then.to_owned().into(), value: "v".into(), ..Default::default() };
    let op = etcdpb::RequestOp { request: Some(etcdpb::request_op::Request::RequestPut(put)) };
    let txn = etcdpb::TxnRequest {
        compare: keys.iter().map(compare).collect(),
        success: vec![op],
        ..Default::default()
    };
    InternalRaftRequest { txn: Some(txn), ..Default::default() }
}

fn unknown() -> InternalRaftRequest {
    let enable = etcdpb::DowngradeVersionTestRequest::default();
    InternalRaftRequest {
        downgrade_version_test: Some(enable.clone()),
        auth_status: Some(etcdpb::AuthStatusRequest {}),
        ..Default::default()
    }
}

fn batch(pipeline: &mut Pipeline) -> (Vec<u64>, Vec<Write>) {
    match pipeline.poll().unwrap() {
        Polled::Batch(batch) => {
            let indexes = batch.updates().iter().map(|update| update.position.index.0).collect();
            (indexes, batch.writes().collect())
        }
        other => panic!("{other:?}"),
    }
}

fn written(key: &str, value: &str) -> Write {
    let value = Value::Given(Bytes::from(value.to_owned()));
    Write::Put(Put {
        key: key.to_owned().into(),
        value,
        lease: etcd_syncer_base::etcd::ids::LeaseId(0),
    })
}

fn is_idle(pipeline: &mut Pipeline) -> bool {
    matches!(pipeline.poll(), Ok(Polled::Idle))
}

#[test]
fn queued_entries_form_one_batch() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    assert!(is_idle(&mut pipeline));
    pipeline.push([committed(1, put("a", "1")), committed(2, put("b", "2"))]);
    let expected = (vec![1, 2], vec![written("a", "1"), written("b", "2")]);
    assert_eq!(batch(&mut pipeline), expected);
    assert!(is_idle(&mut pipeline));
    assert_eq!(
        (pipeline.state().position().index, pipeline.state().position().revision),
        (RaftIndex(2), Revision(3))
    );
    assert_eq!(pipeline.tallies()["put"], Tally { with_effect: 2, without_effect: 0 });
}

#[test]
fn history_is_kept_at_low_lag_and_skipped_while_catching_up() {
    let mut close = pipeline(HistoryPolicy::Auto);
    close.push([committed(1, put("a", "1")), committed(2, put("a", "2"))]);
    assert_eq!(batch(&mut close), (vec![1], vec![written("a", "1")]));
    assert_eq!(batch(&mut close), (vec![2], vec![written("a", "2")]));
    let mut behind = pipeline(HistoryPolicy::Auto);
    let many = CATCH_UP_THRESHOLD_ENTRIES as u64 + 1;
    behind.push((1..=many).map(|index| committed(index, put("a", &index.to_string()))));
    let (indexes, writes) = batch(&mut behind);
    assert_eq!((indexes.len() as u64, writes), (many, vec![written("a", &many.to_string())]));
}

#[test]
fn ordering_compare_reads_the_standby_after_earlier_writes() {
    for (value, outcome) in [("m", true), ("c", false)] {
        let mut pipeline = pipeline(HistoryPolicy::Auto);
        pipeline.push([
            committed(1, put("a", value)),
            committed(2, put_if_greater("a", "k", "b")),
            committed(3, put("c", "3")),
        ]);
        assert_eq!(batch(&mut pipeline), (vec![1], vec![written("a", value)]));
        let asked = pipeline.poll().unwrap();
        assert!(matches!(asked, Polled::Read(ref keys) if *keys == ["a"]), "{asked:?}");
        pipeline.provide_values([("a".into(), Some(Bytes::from(value)))]);
        let mut expected = vec![written("c", "3")];
        if outcome {
            expected.insert(0, written("b", "v"));
        }
        assert_eq!(batch(&mut pipeline), (vec![2, 3], expected));
    }
}

#[test]
fn values_are_read_in_growing_chunks() {
    let names: Vec<String> = (0..1_000).map(|name| format!("{name:04}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    // Returns the size of each read and the entry's write count, if the key `small` has a low
    // value.
    let read = |small: &str| {
        let value = |name: &[u8]| if name == small.as_bytes() { "a" } else { "z" };
        let mut pipeline = pipeline(HistoryPolicy::Last);
        let puts = names.iter().map(|name| put(name, value(name.as_bytes())));
        let entries = puts.chain([put_if_all_greater(&names, "k", "b")]);
        pipeline.push((1..).zip(entries).map(|(index, entry)| committed(index, entry)));
        let mut read = Vec::new();
        while pipeline.queued() > 0 {
            match pipeline.poll().unwrap() {
                Polled::LookUp(write) => panic!("{write:?}"),
                Polled::Read(asked) => {
                    read.push(asked.len());
                    let found = asked.into_iter().map(|name| {
                        let value = value(&name);
                        (name, Some(value.into()))
                    });
                    pipeline.provide_values(found);
                }
                Polled::Batch(batch) if pipeline.queued() == 0 => return (read, batch.size().ops),
                Polled::Batch(_) => {}
                other @ (Polled::Idle | Polled::Hold(_)) => panic!("{other:?}"),
            }
        }
        panic!("the last entry is in no batch")
    };
    assert_eq!(read("none"), (vec![256, 256, 488], 1));
    assert_eq!(read("0300"), (vec![256, 256], 0), "one is enough");
}

#[test]
fn wrong_value_in_the_standby_is_detected() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    pipeline.push([committed(1, put("a", "m")), committed(2, put_if_greater("a", "k", "b"))]);
    batch(&mut pipeline);
    assert!(matches!(pipeline.poll(), Ok(Polled::Read(_))));
    pipeline.provide_values([("a".into(), Some(Bytes::from("x")))]);
    let error = pipeline.poll().unwrap_err();
    assert!(matches!(error, PipelineError::Resolve(_)), "{error}");
}

#[test]
fn entries_before_an_undecodable_one_are_still_written() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    pipeline.push([
        committed(1, put("a", "1")),
        committed(2, unknown()),
        committed(3, put("b", "2")),
    ]);
    assert_eq!(batch(&mut pipeline), (vec![1], vec![written("a", "1")]));
    for _ in 0..2 {
        let error = pipeline.poll().unwrap_err();
        assert!(matches!(error, PipelineError::Decode(_)), "{error}");
        assert!(error.to_string().contains("entry 2"), "{error}");
    }
}

/// A login, which creates an entry without any effect.
fn authenticate() -> InternalRaftRequest {
    InternalRaftRequest {
        authenticate: Some(etcdpb::AuthenticateRequest::default()),
        ..Default::default()
    }
}

fn add_user(name: &str) -> InternalRaftRequest {
    let add = etcdpb::AuthUserAddRequest { name: name.to_owned(), ..Default::default() };
    InternalRaftRequest { auth_user_add: Some(add), ..Default::default() }
}

#[test]
fn auth_changes_get_their_own_batches_with_the_matching_state() {
    let mut pipeline = pipeline(HistoryPolicy::Last);
    pipeline.push([
        committed(1, put("a", "1")),
        committed(2, add_user("u")),
        committed(3, authenticate()),
        committed(4, add_user("v")),
        committed(5, add_user("v")),
        committed(6, put("a", "2")),
        committed(7, put("b", "2")),
        committed(8, add_user("w")),
    ]);
    let mut seen = Vec::new();
    while let Ok(Polled::Batch(batch)) = pipeline.poll() {
        let indexes: Vec<u64> =
            batch.updates().iter().map(|update| update.position.index.0).collect();
        let users = pipeline.state().auth().users().keys().cloned().collect::<String>();
        assert!(!batch.change().has_auth_changes() || batch.size().ops == 0);
        seen.push((indexes, batch.change().has_auth_changes().then_some(users)));
    }
    let users = |names: &str| Some(names.to_owned());
    let expected = [
        (vec![1], None),
        (vec![2, 3, 4, 5], users("uv")),
        (vec![6, 7], None),
        (vec![8], users("uvw")),
    ];
    assert_eq!(seen, expected);
}

#[test]
fn keys_out_of_scope_only_advance_the_checkpoint() {
    let mut pipeline = scoped(part(), HistoryPolicy::Auto);
    let delete = etcdpb::DeleteRangeRequest {
        key: "a/x/".into(),
        range_end: "b".into(),
        ..Default::default()
    };
    let delete = InternalRaftRequest { delete_range: Some(delete), ..Default::default() };
    pipeline.push([
        committed(1, put("b", "1")),
        committed(2, put("a/x/1", "1")),
        committed(3, put("-etcd-syncer-meta-/s/checkpoint", "1")),
    ]);
    assert_eq!(batch(&mut pipeline), (vec![1, 2, 3], vec![]));
    assert_eq!(
        (pipeline.state().position().index, pipeline.state().position().revision),
        (RaftIndex(3), Revision(4))
    );
    assert_eq!(pipeline.state().keys().len(), 3, "all are known");
    pipeline.push([committed(4, put("a/1", "1")), committed(5, delete)]);
    let range = |start: &'static str, end: &'static str| {
        let range = etcd_syncer_base::etcd::range::KeyRange::between(start.into(), end.into());
        Write::Delete(range.unwrap())
    };
    let writes = vec![range("copy/x0", "copy0"), written("copy/1", "1")];
    assert_eq!(batch(&mut pipeline), (vec![4, 5], writes));
    assert_eq!(pipeline.state().keys().len(), 3);
}

#[test]
fn update_deferred_to_the_next_batch_is_rewritten_once() {
    let text = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    let names = scope::parse(&text(&["a", "b"]), &[], &text(&["a=b", "b=c"])).unwrap();
    let mut pipeline = scoped(Scope::new(names).unwrap(), HistoryPolicy::Keep);
    pipeline.push([committed(1, put("a", "1")), committed(2, put("a", "2"))]);
    assert_eq!(batch(&mut pipeline), (vec![1], vec![written("b", "1")]));
    assert_eq!(batch(&mut pipeline), (vec![2], vec![written("b", "2")]));
}

#[test]
fn value_is_read_under_its_standby_key() {
    let mut pipeline = scoped(part(), HistoryPolicy::Auto);
    pipeline.push([committed(1, put("a/1", "m")), committed(2, put_if_greater("a/1", "k", "a/2"))]);
    batch(&mut pipeline);
    let asked = pipeline.poll().unwrap();
    assert!(matches!(asked, Polled::Read(ref names) if *names == ["copy/1"]), "{asked:?}");
    let found = [("copy/1".into(), Some(Bytes::from("m")))];
    pipeline.provide_values(found);
    let expected = (vec![2], vec![written("copy/2", "v")]);
    assert_eq!(batch(&mut pipeline), expected);
}

#[test]
fn ordering_compare_out_of_scope_halts_if_the_primary_cannot_be_queried() {
    let mut pipeline = scoped(part(), HistoryPolicy::Auto);
    pipeline.push([
        committed(1, put("b", "m")),
        committed(2, put("a/1", "1")),
        committed(3, put_if_greater("b", "k", "a/2")),
        committed(4, put("a/3", "1")),
    ]);
    let before = (vec![1, 2], vec![written("copy/1", "1")]);
    assert_eq!(batch(&mut pipeline), before);
    assert_queries_value_of_b(&mut pipeline);
    pipeline.provide_response(Err("the reason".into()));
    for _ in 0..2 {
        let error = pipeline.poll().unwrap_err();
        let PipelineError::Undetermined(why) = &error else { panic!("{error}") };
        assert_eq!(why.id(), Some("value-out-of-scope"));
        let message = error.to_string();
        for words in ["entry 3 (txn)", "\"b\"", "the reason"] {
            assert!(message.contains(words), "{message}");
        }
    }
}

fn assert_queries_value_of_b(pipeline: &mut Pipeline) {
    let asked = pipeline.poll().unwrap();
    assert!(
        matches!(asked, Polled::LookUp(Query::Values(ref keys)) if *keys == ["b"]),
        "{asked:?}"
    );
}

/// One failed compare decides the Txn, so the value outside the scope is not needed.
#[test]
fn failed_compare_in_scope_decides_the_txn() {
    for (value, decides) in [("c", true), ("m", false)] {
        let mut pipeline = scoped(part(), HistoryPolicy::Auto);
        pipeline.push([
            committed(1, put("b", "m")),
            committed(2, put("a/1", value)),
            committed(3, put_if_all_greater(&["b", "a/1"], "k", "a/2")),
        ]);
        batch(&mut pipeline);
        let asked = pipeline.poll().unwrap();
        assert!(matches!(asked, Polled::Read(ref names) if *names == ["copy/1"]), "{asked:?}");
        pipeline.provide_values([("copy/1".into(), Some(Bytes::from(value)))]);
        if decides {
            assert_eq!(batch(&mut pipeline), (vec![3], vec![]));
        } else {
            assert_queries_value_of_b(&mut pipeline);
            pipeline.provide_response(Ok(Response::Values([("b".into(), "m".into())].into())));
            let (indexes, writes) = batch(&mut pipeline);
            assert_eq!((indexes, writes.len()), (vec![3], 1));
        }
    }
}

/// Keys outside the scope are recorded in the ledger, so they count towards the batch size.
#[test]
fn batch_size_is_limited_even_if_no_key_is_in_scope() {
    let limits = BatchLimits { batch_bytes_max: 1_000, ..LIMITS };
    let state = PrimaryState::new(settings(), Position::START);
    let mut pipeline = Pipeline::new(state, Arc::new(part()), limits, HistoryPolicy::Last);
    pipeline.push((1..=100).map(|index| committed(index, put(&format!("b{index}"), "v"))));
    let (indexes, writes) = batch(&mut pipeline);
    assert!((10..30).contains(&indexes.len()), "{}", indexes.len());
    assert_eq!(writes, []);
    // Repeated puts of one key take only one ledger record.
    let state = PrimaryState::new(settings(), Position::START);
    let mut pipeline = Pipeline::new(state, Arc::new(part()), limits, HistoryPolicy::Last);
    pipeline.push((1..=100).map(|index| committed(index, put("b", "v"))));
    assert_eq!(batch(&mut pipeline).0.len(), 100);
}

#[test]
fn aligned_standby_gets_no_extra_revision() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    let holds = |pipeline: &mut Pipeline| match pipeline.poll() {
        Ok(Polled::Hold(time)) => time,
        other => panic!("{other:?}"),
    };
    pipeline.align(Some(Alignment::Next(Revision(2))));
    pipeline.push([committed(1, authenticate())]);
    assert_eq!(holds(&mut pipeline), None, "for as long as there is none");
    pipeline.push([committed(2, put("a", "1")), committed(3, put("b", "1"))]);
    assert_eq!(batch(&mut pipeline).0, [1, 2], "it goes with the next revision");
    // The standby is one revision ahead.
    pipeline.align(Some(Alignment::Next(Revision(4))));
    assert_eq!(holds(&mut pipeline), Some(MERGE_DELAY));
    pipeline.push([committed(4, put("b", "2"))]);
    assert_eq!(batch(&mut pipeline).0, [3, 4]);
    pipeline.align(Some(Alignment::Next(Revision(5))));
    pipeline.push([committed(5, authenticate())]);
    assert_eq!(holds(&mut pipeline), None);
    pipeline.request_flush();
    assert_eq!(batch(&mut pipeline).0, [5], "somebody needs it there");

    pipeline.align(Some(Alignment::Next(Revision(6))));
    pipeline.push([committed(6, add_user("u"))]);
    assert_eq!(holds(&mut pipeline), None);
    let many = 7..5 + BUFFERED_ENTRIES_MAX as u64;
    pipeline.push(many.clone().map(|index| committed(index, authenticate())));
    assert_eq!(holds(&mut pipeline), None);
    pipeline.push([committed(many.end, authenticate())]);
    assert_eq!(batch(&mut pipeline).0.len(), BUFFERED_ENTRIES_MAX);
}

/// Entries that wait for a revision change no key, so a value can be read before they are written.
#[test]
fn a_value_is_read_while_entries_wait_for_a_revision() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    pipeline.align(Some(Alignment::Next(Revision(2))));
    pipeline.push([committed(1, put("a", "m"))]);
    assert_eq!(batch(&mut pipeline).0, [1]);
    pipeline.align(Some(Alignment::Next(Revision(3))));
    pipeline.push([committed(2, authenticate()), committed(3, put_if_greater("a", "k", "b"))]);
    assert!(matches!(pipeline.poll(), Ok(Polled::Read(_))));
    pipeline.provide_values([("a".into(), Some("m".into()))]);
    assert_eq!(batch(&mut pipeline).0, [2, 3]);
}

#[test]
fn a_backlog_of_any_length_goes_one_revision_at_a_time() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    pipeline.push((1..=5_000).map(|index| committed(index, put(&(index % 3).to_string(), "1"))));
    for revision in (2..=5_001).map(Revision) {
        let batch = pipeline.poll_revision(revision).unwrap();
        let made: Vec<_> = batch.updates().iter().map(|update| update.position.revision).collect();
        assert_eq!(made, [revision]);
    }
    assert!(pipeline.poll_revision(Revision(5_002)).is_none());
}

#[test]
fn failing_entry_is_left_for_the_next_poll() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    let mut unknown = committed(2, put("b", "1"));
    unknown.entry.data = Bytes::from_static(b"\xff");
    pipeline.push([committed(1, put("a", "1")), unknown]);
    assert!(pipeline.poll_revision(Revision(2)).is_none());
    assert_eq!(batch(&mut pipeline).0, [1]);
    assert!(matches!(pipeline.poll(), Err(PipelineError::Decode(_))));
}

#[test]
fn liveness_probe_is_recognized_by_its_member_id() {
    let mut pipeline = pipeline(HistoryPolicy::Auto);
    pipeline.align(Some(Alignment::Next(Revision(2))));
    let question = liveness_probe::member(7);
    let get = |member| alarm(0, member, 0);
    pipeline.push([committed(1, get(question)), committed(2, get(MemberId(7)))]);
    assert!(matches!(pipeline.poll(), Ok(Polled::Hold(None))));
    assert_eq!(pipeline.take_liveness_probes(), [question]);
    assert_eq!(pipeline.take_liveness_probes(), []);
}

/// The state already includes the entry, which the standby will never receive.
#[test]
fn entry_beyond_the_last_revision_fails_after_the_last_batch() {
    let mut pipeline = pipeline(HistoryPolicy::Keep);
    pipeline.set_last_revision(Some(Revision(2)));
    pipeline.push([committed(1, put("a", "1")), committed(2, put("a", "2"))]);
    assert_eq!(batch(&mut pipeline).0, [1]);
    assert!(matches!(pipeline.poll(), Err(PipelineError::BeyondLastRevision { .. })));
}

fn alarm(action: i32, member: MemberId, kind: i32) -> InternalRaftRequest {
    let alarm = etcdpb::AlarmRequest { action, member_id: member.0, alarm: kind };
    InternalRaftRequest { alarm: Some(alarm), ..Default::default() }
}

/// The index of the last entry in the next batch, and the freeze in effect at that entry.
fn next(pipeline: &mut Pipeline) -> Option<(u64, Option<MemberId>)> {
    match pipeline.poll().unwrap() {
        Polled::Batch(batch) => {
            batch.updates().last().map(|update| (update.position.index.0, update.frozen))
        }
        Polled::Read(_) | Polled::LookUp(_) | Polled::Idle | Polled::Hold(_) => None,
    }
}

const RAISE: i32 = 1;
const CLEAR: i32 = 2;

/// A switchover needs a stable checkpoint, but the leader needs an acknowledgement eventually.
#[test]
fn writes_rejected_during_a_freeze_rarely_move_the_checkpoint() {
    let ours = freeze::member(ClusterId(1), "s", 7);
    let other = MemberId(7);
    let mut pipeline = pipeline(HistoryPolicy::Keep);
    let mut log = (1..).zip([
        put("a", "1"),
        alarm(RAISE, other, 2),
        alarm(RAISE, ours, 1),
        alarm(RAISE, ours, 2),
        put("b", "refused"),
        put("c", "refused"),
        put("c", "refused"),
        alarm(CLEAR, other, 2),
        alarm(CLEAR, ours, 2),
        alarm(CLEAR, ours, 1),
        put("d", "1"),
    ]);
    let mut push = |pipeline: &mut Pipeline, count| {
        let entries = log.by_ref().take(count);
        pipeline.push(entries.map(|(index, request)| committed(index, request)));
    };
    push(&mut pipeline, 3);
    assert_eq!(next(&mut pipeline), Some((3, None)), "an alarm is no freeze");
    push(&mut pipeline, 2);
    let frozen = next(&mut pipeline);
    assert_eq!(frozen, Some((5, Some(ours))), "somebody waits for it");
    for (last, count) in [(6, 1), (8, 2)] {
        push(&mut pipeline, count);
        let held = pipeline.poll().unwrap();
        assert!(matches!(held, Polled::Hold(Some(FROZEN_CHECKPOINT_DELAY))), "{held:?}");
        pipeline.request_flush();
        assert_eq!(next(&mut pipeline), Some((last, Some(ours))));
    }
    push(&mut pipeline, 1);
    assert_eq!(next(&mut pipeline), Some((9, None)), "it is over");
    push(&mut pipeline, 2);
    assert_eq!(next(&mut pipeline), Some((11, None)));
    assert!(pipeline.state().keys().len() == 2, "what was refused stays so");
}

/// Two switchovers may start at once, and the second must not move the checkpoint under the first.
#[test]
fn second_freeze_does_not_replace_the_first() {
    let first = freeze::member(ClusterId(1), "s", 7);
    let second = freeze::member(ClusterId(1), "s", 6);
    let mut pipeline = pipeline(HistoryPolicy::Keep);
    pipeline.push([committed(1, alarm(RAISE, first, 1)), committed(2, alarm(RAISE, first, 2))]);
    assert_eq!(next(&mut pipeline), Some((2, Some(first))));
    pipeline.push([committed(3, alarm(RAISE, second, 1)), committed(4, alarm(RAISE, second, 2))]);
    let held = pipeline.poll().unwrap();
    assert!(matches!(held, Polled::Hold(Some(FROZEN_CHECKPOINT_DELAY))), "{held:?}");
    pipeline.push([committed(5, alarm(CLEAR, first, 2))]);
    assert_eq!(next(&mut pipeline), Some((5, Some(second))));
}

/// Up to 3.5, any client can change users while an alarm is active.
#[test]
fn auth_changes_on_a_frozen_primary_wait_for_the_freeze_to_end() {
    let ours = freeze::member(ClusterId(1), "s", 7);
    let secured = |version| {
        let rules = Rules::of(version).unwrap();
        let settings = ResolverSettings { rules, ..settings() };
        let state = PrimaryState::new(settings, Position::START);
        let scope = Arc::new(Scope::all());
        let mut pipeline = Pipeline::new(state, scope, LIMITS, HistoryPolicy::Keep);
        let root = || "root".to_owned();
        let entries = [
            add_user("root"),
            InternalRaftRequest {
                auth_role_add: Some(etcdpb::AuthRoleAddRequest { name: root() }),
                ..Default::default()
            },
            InternalRaftRequest {
                auth_user_grant_role: Some(etcdpb::AuthUserGrantRoleRequest {
                    user: root(),
                    role: root(),
                }),
                ..Default::default()
            },
            InternalRaftRequest {
                auth_enable: Some(etcdpb::AuthEnableRequest {}),
                ..Default::default()
            },
            alarm(RAISE, ours, 1),
            alarm(RAISE, ours, 2),
            put("a", "refused"),
            add_user("u"),
            put("a", "refused"),
        ];
        pipeline.push((1..).zip(entries).map(|(index, entry)| committed(index, entry)));
        pipeline
    };
    let users = |pipeline: &Pipeline| pipeline.state().auth().users().len();

    let mut checked = secured(Version::new(3, 6, 14));
    assert_eq!(next(&mut checked), Some((9, Some(ours))));
    assert_eq!(users(&checked), 1, "refused");

    let mut pipeline = secured(Version::new(3, 5, 33));
    assert_eq!(next(&mut pipeline), Some((7, Some(ours))));
    assert!(is_idle(&mut pipeline));
    assert_eq!(
        pipeline.resolver.unfreeze_search,
        resolver::UnfreezeSearch { member: ours, reached: RaftIndex(9) },
        "not looked at again"
    );
    pipeline.push([committed(10, alarm(CLEAR, ours, 2))]);
    assert_eq!(next(&mut pipeline), Some((10, None)));
    assert_eq!(users(&pipeline), 2);
}

/// etcd 3.4 stores an alarm of type NONE, and 3.5 ignores it.
#[test]
fn entry_is_resolved_by_the_version_that_applied_it() {
    let start = || InternalRaftRequest {
        cluster_member_attr_set: Some(etcdpb::ClusterMemberAttrSetRequest::default()),
        ..Default::default()
    };
    let no_type = || alarm(1, MemberId(7), 0);
    let upgraded = |log: [InternalRaftRequest; 4]| {
        let mut pipeline = pipeline(HistoryPolicy::Keep);
        let before = Version::new(3, 4, 23);
        let now = Version::new(3, 5, 33);
        let answer =
            VersionResponse { member: MemberId(0), runs: Some(now), queried_at: RaftIndex(4) };
        let seen = MemberVersions { running: VersionRange::exactly(now), responses: vec![answer] };
        pipeline.set_apply_rules(
            ApplyRules::ByMemberVersions(seen),
            Some(VersionRange::exactly(before)),
            &[MemberId(0)],
        );
        pipeline.push((1..).zip(log).map(|(index, request)| committed(index, request)));
        pipeline
    };
    let raised = |pipeline: &Pipeline| pipeline.state().alarms().raised.len();

    let mut before = upgraded([no_type(), start(), put("a", "1"), put("b", "1")]);
    assert_eq!(next(&mut before), Some((4, None)));
    assert_eq!(raised(&before), 1);

    let mut after = upgraded([start(), no_type(), put("a", "1"), put("b", "1")]);
    assert_eq!(next(&mut after), Some((4, None)));
    assert_eq!(raised(&after), 0, "it started no more");

    let mut between = upgraded([start(), no_type(), start(), put("b", "1")]);
    assert_eq!(next(&mut between), Some((1, None)));
    let halted = between.poll().unwrap_err().to_string();
    let words = "etcd 3.4.23 and 3.5.33 apply it differently, and the version that the \
                 primary's members ran at this entry is unknown";
    assert!(halted.contains(words), "{halted}");
}

fn raw(index: u64, request: &'static [u8]) -> CommittedEntry {
    let header = b"\xa2\x06\x02\x08\x01";
    let mut committed = committed(index, InternalRaftRequest::default());
    committed.entry.data = [header, request].concat().into();
    committed
}

#[test]
fn unknown_field_is_ignored_only_for_known_versions() {
    let put = || raw(2, b"\x22\x05\x0a\x01a\x78\x01");
    let start = || InternalRaftRequest {
        cluster_member_attr_set: Some(etcdpb::ClusterMemberAttrSetRequest::default()),
        ..Default::default()
    };
    let seen = |runs, answers| {
        let running = VersionRange::exactly(runs);
        ApplyRules::ByMemberVersions(MemberVersions { running, responses: answers })
    };
    let started = |before| {
        let mut pipeline = pipeline(HistoryPolicy::Keep);
        pipeline.set_apply_rules(seen(before, vec![]), None, &[MemberId(0)]);
        pipeline.push([committed(1, start()), put()]);
        assert_eq!(next(&mut pipeline), Some((1, None)));
        assert_eq!(next(&mut pipeline), None, "it may run anything");
        pipeline
    };
    let answer = |pipeline: &mut Pipeline, runs| {
        let answer =
            VersionResponse { member: MemberId(0), runs: Some(runs), queried_at: RaftIndex(1) };
        pipeline.set_apply_rules(seen(runs, vec![answer]), None, &[MemberId(0)]);
    };
    let known = Version::new(3, 7, 5);
    let mut same = started(known);
    answer(&mut same, known);
    assert_eq!(next(&mut same), Some((2, None)));
    assert!(same.state().key(b"a").is_some());

    for newer in [Version::new(3, 7, 6), Version::new(3, 5, 38)] {
        let mut upgraded = started(known);
        answer(&mut upgraded, newer);
        let halted = upgraded.poll().unwrap_err().to_string();
        let words = format!("etcd {newer} is newer than this version of etcd-syncer");
        assert!(halted.contains(&words), "{halted}");
    }
}

/// Any client can get such a request into the log, and up to 3.6 etcd does not validate UTF-8.
#[test]
fn non_utf8_name_halts_only_when_the_user_is_created() {
    let add = b"\xe2\x44\x03\x0a\x01\xff";
    let delete = b"\xea\x44\x03\x0a\x01\xff";
    let log = || [raw(1, delete), raw(2, add), committed(3, put("a", "1"))];
    let with_auth = |is_enabled| {
        let mut state = PrimaryState::new(settings(), Position::START);
        state.restore_auth(AuthState::new(is_enabled, 1));
        let scope = Arc::new(Scope::all());
        let mut pipeline = Pipeline::new(state, scope, LIMITS, HistoryPolicy::Keep);
        pipeline.push(log());
        pipeline
    };
    assert_eq!(next(&mut with_auth(true)), Some((3, None)), "denied");

    let mut allowed = with_auth(false);
    assert_eq!(next(&mut allowed), Some((1, None)));
    let halted = allowed.poll().unwrap_err().to_string();
    assert!(halted.contains("is not valid UTF-8"), "{halted}");
}

#[test]
fn the_deepest_txn_fits_on_the_stack_of_a_thread() {
    let nested = || {
        let put = put("a", "1").put.unwrap();
        let mut op = etcdpb::request_op::Request::RequestPut(put);
        for _ in 1..DEPTH_MAX / 2 {
            let request = Some(op);
            op = etcdpb::request_op::Request::RequestTxn(etcdpb::TxnRequest {
                success: vec![etcdpb::RequestOp { request }],
                ..Default::default()
            });
        }
        let etcdpb::request_op::Request::RequestTxn(txn) = op else {
            panic!("no txn");
        };
        InternalRaftRequest { txn: Some(txn), ..Default::default() }
    };
    let resolved = move |is_enabled| {
        let mut state = PrimaryState::new(settings(), Position::START);
        state.restore_auth(AuthState::new(is_enabled, 1));
        let scope = Arc::new(Scope::all());
        let mut pipeline = Pipeline::new(state, scope, LIMITS, HistoryPolicy::Keep);
        pipeline.push([committed(1, nested())]);
        assert_eq!(next(&mut pipeline), Some((1, None)));
        pipeline.state().keys().len()
    };
    // Half the stack of a tokio thread, which also needs room for other frames.
    let thread = std::thread::Builder::new().stack_size(1 << 20);
    let keys = thread.spawn(move || [resolved(false), resolved(true)]);
    assert_eq!(keys.unwrap().join().unwrap(), [1, 0]);
}
