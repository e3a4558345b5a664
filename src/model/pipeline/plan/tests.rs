//! Tests the planner, partly by comparing the effect of its batches with a plain map.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision, Term};
use etcd_syncer_base::etcd::range::KeyRange;
use proptest::prelude::*;

use super::*;
use crate::pipeline::resolve::{Alarms, AuthChange, Change, Digest, KeyMeta, Position, Row, Value};
use crate::pipeline::{reserved, scope};

const LIMITS: BatchLimits =
    BatchLimits { batch_ops_max: 6, batch_bytes_max: 10_000, txn_ops_max: 128 };

fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

fn put(name: &str, value: &str) -> Put {
    Put { key: key(name), value: Value::Given(key(value)), lease: LeaseId(0) }
}

fn kept(name: &str, lease: i64) -> Put {
    Put { key: key(name), value: Value::Kept, lease: LeaseId(lease) }
}

fn range(start: &str, end: &str) -> KeyRange {
    KeyRange::between(key(start), key(end)).unwrap()
}

fn scope(include: &[&str], exclude: &[&str], rewrite: &[&str]) -> Scope {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    let prefixes = scope::parse(&texts(include), &texts(exclude), &texts(rewrite));
    Scope::new(prefixes.unwrap()).unwrap()
}

fn change(revision: i64, puts: Vec<Put>, deletes: Vec<KeyRange>) -> Change {
    let mut change = Change::deleting(deletes);
    for Put { key, value, lease } in puts {
        let meta = KeyMeta {
            created: Revision(revision),
            modified: Revision(revision),
            version: 1,
            lease,
            digest: Digest::from_bytes([0; 16]),
        };
        let value = Some(value);
        change.puts.insert(key, Row { meta, value });
    }
    change
}

fn update(index: u64, puts: Vec<Put>, deletes: Vec<KeyRange>) -> Update {
    let revision = Revision(index.cast_signed());
    let index = RaftIndex(index);
    let position = Position { index, revision, ..Position::START };
    let origin = UpdateOrigin::Entry(Term(1), Fingerprint(0));
    Update::new(origin, position, change(revision.0, puts, deletes))
}

fn push(planner: &mut Planner, update: Update, history: HistoryMode) -> bool {
    planner.push(update, history, None).unwrap().is_none()
}

fn writes(planner: &mut Planner) -> Vec<Write> {
    planner.take().map(|batch| batch.writes().collect()).unwrap_or_default()
}

#[test]
fn a_key_touched_twice_ends_the_batch_or_keeps_its_last_state() {
    for second in [update(2, vec![put("a", "2")], vec![]), update(2, vec![], vec![range("a", "b")])]
    {
        let mut planner = Planner::new(LIMITS, Arc::default());
        assert!(push(&mut planner, update(1, vec![put("a", "1")], vec![]), HistoryMode::Keep));
        assert!(!push(&mut planner, second.clone(), HistoryMode::Keep));
        assert!(push(&mut planner, second, HistoryMode::Last));
        assert_eq!(planner.take().map(|batch| batch.size().ops), Some(1));
    }
    let mut planner = Planner::new(LIMITS, Arc::default());
    push(&mut planner, update(1, vec![], vec![range("a", "c")]), HistoryMode::Keep);
    assert!(!push(&mut planner, update(2, vec![put("b", "1")], vec![]), HistoryMode::Keep));
    assert!(push(&mut planner, update(2, vec![put("d", "1")], vec![]), HistoryMode::Keep));
}

/// Returns the indexes at which batches end. In `log`, "+" is a put, "-" a delete, "0" a revision
/// without a net effect, and "l" a put with a lease.
fn ends(end: i64, merges_leased: bool, log: &[&str]) -> Vec<u64> {
    let mut planner = Planner::new(LIMITS, Arc::default());
    planner.align(Some(Revision(end)), merges_leased);
    let mut ends = Vec::new();
    for (index, change) in (1..).zip(log) {
        let (kind, name) = change.split_at(1);
        let update = match kind {
            "l" => update(index, vec![kept(name, 7)], vec![]),
            "-" => update(index, vec![], vec![KeyRange::single(&key(name))]),
            "0" => update(index, vec![], vec![]),
            _ => update(index, vec![put(name, "")], vec![]),
        };
        if let Some(back) = planner.push(update, HistoryMode::Last, None).unwrap() {
            ends.extend(
                planner.take().and_then(|batch| Some(batch.updates().last()?.position.index.0)),
            );
            planner.align(Some(Revision(end)), merges_leased);
            assert!(push(&mut planner, back, HistoryMode::Last));
        }
    }
    let last = planner.take().unwrap();
    assert!(!merges_leased || last.needs_revision().is_none());
    ends
}

#[test]
fn aligned_batches_end_at_locks_and_recreated_keys() {
    let nothing: [u64; 0] = [];
    assert_eq!(ends(1, false, &["+a", "+b", "+c"]), [1, 2]);
    assert_eq!(ends(1, false, &["+a", "0b", "+c"]), [1, 2], "no net effect");
    assert_eq!(ends(2, false, &["+a", "+b", "+c"]), [2], "ahead by one");
    assert_eq!(ends(2, false, &["la", "lb", "lc"]), [2], "locks, ahead by one");
    let behind = |log| ends(i64::MAX, false, log);
    assert_eq!(behind(&["+a", "+b", "+a", "-c"]), nothing);
    assert_eq!(behind(&["+a", "+b", "-a", "+c"]), [2], "the end of a key");
    assert_eq!(behind(&["-a", "+b", "+a", "+c"]), [2], "a new beginning");
    assert_eq!(behind(&["+a", "lb", "+c", "+d"]), [2], "a lock");
    let far_behind = |log| ends(i64::MAX, true, log);
    assert_eq!(far_behind(&["+a", "lb", "+c", "ld"]), nothing);
    assert_eq!(far_behind(&["+a", "lb", "-b", "+c"]), [2]);
}

#[test]
fn put_into_a_deleted_range_splits_it() {
    let mut planner = Planner::new(LIMITS, Arc::default());
    push(&mut planner, update(1, vec![], vec![range("a", "z")]), HistoryMode::Last);
    push(&mut planner, update(2, vec![put("m", "1")], vec![]), HistoryMode::Last);
    assert_eq!(
        writes(&mut planner),
        [
            Write::Delete(range("a", "m")),
            Write::Delete(range("m\0", "z")),
            Write::Put(put("m", "1")),
        ]
    );
}

#[test]
fn ignore_value_uses_an_earlier_put_of_the_same_batch() {
    let mut planner = Planner::new(LIMITS, Arc::default());
    push(&mut planner, update(1, vec![put("a", "1")], vec![]), HistoryMode::Last);
    push(&mut planner, update(2, vec![kept("a", 7), kept("b", 8)], vec![]), HistoryMode::Last);
    assert_eq!(
        writes(&mut planner),
        [Write::Put(put("a", "1")), Write::Put(kept("b", 0))],
        "without leases"
    );
}

#[test]
fn reserved_keys_are_neither_replicated_nor_deleted() {
    let ours = format!("{}s/checkpoint", reserved::PREFIX);
    let all = KeyRange::from(key("\0"));
    let change = change(2, vec![put(&ours, "x"), put("a", "1")], vec![all.clone()]);
    let deletes = all.without(&reserved::range()).into_iter();
    let expected = deletes.map(Write::Delete).chain([Write::Put(put("a", "1"))]);
    assert!(change.writes(&Scope::all()).eq(expected));
}

#[test]
fn writes_use_the_rewritten_keys() {
    let puts = vec![put("a", "1"), put("b", "2"), kept("c", 7), put("d", "4")];
    let change = change(2, puts, vec![range("a1", "a5"), range("b", "d2")]);
    let scope = scope(&["a", "b", "c"], &[], &["a=y", "b=x"]);
    let writes: Vec<_> = change.writes(&scope).collect();
    let puts = [kept("c", 0), put("x", "2"), put("y", "1")].map(Write::Put);
    let deletes = [range("c", "d"), range("x", "y"), range("y1", "y5")].map(Write::Delete);
    assert_eq!(writes.len(), 6);
    assert!(puts.iter().chain(&deletes).all(|write| writes.contains(write)));
}

#[test]
fn ledger_only_row_keeps_a_pending_value() {
    let mut change = change(2, vec![put("a", "1")], vec![]);
    change.put(key("a"), change.puts[&key("a")].meta.into());
    assert!(change.writes(&Scope::all()).eq([Write::Put(put("a", "1"))]));
}

#[test]
fn change_splits_into_single_items_that_merge_back() {
    let whole = Change {
        leases: (1..=5).map(|id| (LeaseId(id), (id > 3).then_some(10))).collect(),
        reputs: vec![(Revision(3), key("k"))],
        auth: Some(AuthChange {
            users: ["a", "b", "c"].map(|name| (name.to_owned(), None)).into(),
            roles: ["r", "s"].map(|name| (name.to_owned(), None)).into(),
            ..AuthChange::default()
        }),
        alarms: Some(Alarms::default()),
        ..change(3, vec![put("k", "1"), put("l", "2")], vec![range("a", "b"), range("x", "y")])
    };
    let parts = whole.clone().split_until(&|_| false);
    assert_eq!(parts.len(), 5 + 1 + 5 + 1 + 2 + 2);
    let mut merged = Change::default();
    parts.iter().for_each(|part| merged.merge(part));
    assert_eq!(merged, whole);
}

#[test]
fn only_the_last_part_of_a_split_update_moves_the_checkpoint() {
    let entry = update(2, vec![put("a", "1"), put("b", "2")], vec![]);
    assert!(Batch::new(&Arc::default(), [entry.clone()]).split_first().is_none());
    let origin = UpdateOrigin::Installed(Term(1));
    let mut second = Batch::new(&Arc::default(), [Update { origin, ..entry }]);
    let first = second.split_first().unwrap();
    assert_eq!(first.updates()[0].origin, UpdateOrigin::Difference);
    assert_eq!(second.updates()[0].origin, origin);
    assert!(second.updates()[0].is_merged);
}

#[test]
fn limits_end_a_batch_but_never_split_an_entry() {
    let mut planner = Planner::new(LIMITS, Arc::default());
    let many = |from: u64| (from..from + 10).map(|n| put(&n.to_string(), "v")).collect();
    assert!(push(&mut planner, update(1, many(10), vec![]), HistoryMode::Last), "alone it goes");
    assert!(!push(&mut planner, update(2, vec![put("a", "1")], vec![]), HistoryMode::Last));
    assert!(push(&mut planner, update(2, vec![], vec![]), HistoryMode::Last), "nothing to carry");
    assert_eq!(planner.take().unwrap().updates().len(), 2);
    let heavy = "x".repeat(9_990);
    assert!(push(&mut planner, update(3, vec![put("a", &heavy)], vec![]), HistoryMode::Last));
    assert!(!push(&mut planner, update(4, vec![put("b", "1")], vec![]), HistoryMode::Last));
    assert!(planner.take().is_some() && planner.take().is_none());
}

#[test]
fn oversized_revision_error_mentions_max_txn_ops() {
    let limits = BatchLimits { batch_ops_max: 1_000, txn_ops_max: 3, ..LIMITS };
    let puts = (0..20).map(|n| put(&n.to_string(), "v")).collect();
    let mut planner = Planner::new(limits, Arc::default());
    assert!(push(&mut planner, update(6, vec![], vec![]), HistoryMode::Last));
    let back = planner.push(update(7, puts, vec![]), HistoryMode::Last, None);
    let back = back.unwrap().expect("what waits goes first");
    assert_eq!(planner.take().unwrap().updates().len(), 1);
    let error = planner.push(back, HistoryMode::Last, None).unwrap_err();
    assert!(error.contains("entry 7 changes 20 keys"), "{error}");
    assert!(error.cause().ends_with(&format!("at most {}", capacity(list_max(3)))), "{error}");
    assert!(error.to_string().contains("--max-txn-ops"));
}

type Model = BTreeMap<Bytes, (Bytes, LeaseId)>;

/// Applies the deletes last, the worst case, because a batch must not depend on the order of its
/// writes.
fn apply(model: &mut Model, batch: &Batch) {
    let (puts, deletes): (Vec<_>, Vec<_>) =
        batch.writes().partition(|write| matches!(write, Write::Put(_)));
    for write in puts.into_iter().chain(deletes) {
        match write {
            Write::Put(Put { key, value: Value::Given(value), lease }) => {
                model.insert(key, (value, lease));
            }
            Write::Put(Put { key, value: Value::Kept, lease }) => {
                model.get_mut(&key).expect("a kept value was there").1 = lease;
            }
            Write::Delete(range) => model.retain(|key, _| !range.contains(key)),
        }
    }
}

/// One random entry on eight keys: a put, a put that keeps the value, or a range delete.
fn step() -> impl Strategy<Value = (u8, u8, u8)> {
    (0_u8..3, 0_u8..8, 0_u8..9)
}

fn effect(model: &Model, index: u64, (kind, at, to): (u8, u8, u8)) -> Update {
    let name = Bytes::copy_from_slice(&[b'a' + at]);
    let value = Value::Given(Bytes::from(format!("v{index}")));
    let lease = LeaseId(i64::from(to));
    let put = |value| vec![Put { key: name.clone(), value, lease }];
    match kind {
        0 => update(index, put(value), vec![]),
        1 if model.contains_key(&name) => update(index, put(Value::Kept), vec![]),
        2 => {
            let end = Bytes::copy_from_slice(&[b'a' + to]);
            update(index, vec![], Vec::from_iter(KeyRange::between(name, end)))
        }
        _ => update(index, vec![], vec![]),
    }
}

fn scopes() -> Vec<Scope> {
    vec![
        Scope::all(),
        scope(&["a", "c", "d", "e"], &[], &[]),
        scope(&["b", "c", "d", "e"], &[], &["c=x", "e=b\\x00", "b=y"]),
        scope(&[], &["d"], &["=copy/", "b=b"]),
    ]
}

/// The keys of `primary` that the standby should contain.
fn seen(primary: &Model, scope: &Scope) -> Model {
    let named =
        |(key, kept): (&Bytes, &(Bytes, LeaseId))| Some((scope.to_standby(key)?, kept.clone()));
    primary.iter().filter_map(named).collect()
}

/// Keys that already exist on the standby, all outside the scope.
fn strangers(scope: &Scope) -> Model {
    let ranges = scope.standby_ranges();
    ["a", "b", "b\0", "d", "e", "f", "x", "y", "copy", "z", "-etcd-syncer-meta-/s"]
        .map(key)
        .into_iter()
        .filter(|key| !ranges.iter().any(|range| range.contains(key)))
        .map(|key| (key, (Bytes::from("theirs"), LeaseId(99))))
        .collect()
}

proptest! {
    #[test]
    fn batches_leave_the_same_keys_as_the_entries_one_by_one(
        scope in prop::sample::select(scopes()),
        steps in prop::collection::vec(step(), 1..40),
        keep in any::<bool>(),
        split in any::<bool>(),
    ) {
        let history = if keep { HistoryMode::Keep } else { HistoryMode::Last };
        let strangers = strangers(&scope);
let mut expected = Model::new();
let mut standby = strangers.clone();
        let mut planner = Planner::new(LIMITS, Arc::new(scope.clone()));
        let mut flush = |planner: &mut Planner| {
            let Some(mut batch) = planner.take() else { return };
            if split && let Some(first) = batch.split_first() {
                apply(&mut standby, &first);
            }
            apply(&mut standby, &batch);
        };
        for (index, step) in (1..).zip(steps) {
            let next = effect(&expected, index, step);
            apply(&mut expected, &Batch::new(&Arc::default(), [next.clone()]));
            if let Some(back) = planner.push(next, history, None).unwrap() {
                flush(&mut planner);
                prop_assert!(planner.push(back, history, None).unwrap().is_none());
            }
let bound = planner.open.size();
let exact = planner.open.change().size(&scope);
            prop_assert!(bound.bytes >= exact.bytes && bound.ops >= exact.ops);
        }
        flush(&mut planner);
        let mut expected = seen(&expected, &scope);
        expected.extend(strangers);
        prop_assert_eq!(standby, expected);
    }
}
