//! Tests that a seed has the primary's keys, history, users and roles, but not its leases, members,
//! alarms or reserved keys.

use std::collections::BTreeMap;
use std::io::Cursor;

use bytes::Bytes;
use etcd_syncer_fakes::snapshot::judge::{KeyValue, Pair, ReferenceReader};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::{Contents, read, write_seed};
use fastrand::Rng;
use prost::Message as _;

use super::build::{Shape, build};
use super::history::{History, bucket_key};

fn own() -> Vec<(Bytes, Bytes)> {
    let chunks = (0..3).map(|number| {
        let value = vec![7; 5_000 * usize::try_from(number).unwrap()];
        (reserved::ledger_chunk("s", 0, number), value.into())
    });
    let checkpoint = (reserved::checkpoint_key("s"), "checkpoint".into());
    chunks.chain([checkpoint]).collect()
}

/// The records that a seed of this primary should contain.
fn records(primary: &ReferenceReader, contents: &Contents) -> Vec<Pair> {
    let revision = contents.revision.0;
    let mut next_sub = 0;
    let mut records = Vec::new();
    for (key, value) in &primary.buckets[&b"key"[..]] {
        let mut kv = KeyValue::decode(value.as_slice()).unwrap();
        kv.lease = 0;
        if key.starts_with(&revision.to_be_bytes()) {
            next_sub = i64::from_be_bytes(key[9..17].try_into().unwrap()) + 1;
        }
        if !kv.key.starts_with(reserved::PREFIX.as_bytes()) {
            records.push((key.clone(), kv.encode_to_vec()));
        }
    }
    for (sub, (key, value)) in (next_sub..).zip(own()) {
        let kv = KeyValue {
            key: key.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            value: value.into(),
            lease: 0,
        };
        records.push((bucket_key(revision, sub, b""), kv.encode_to_vec()));
    }
    records
}

/// Writes a seed from the primary's database in `file`, and asserts that its content is as
/// expected.
pub(super) fn check(file: &[u8], contents: &Contents) {
    let written =
        write_seed(file, contents, &Scope::all(), &contents.auth, &own(), Cursor::new(Vec::new()));
    let written = written.unwrap().into_inner();
    let meta = contents.database;
    let [page_bytes, root] = [meta.page_bytes, meta.root].map(|n| usize::try_from(n).unwrap());
    let primary = ReferenceReader::read_from(file, page_bytes, root);
    let standby = ReferenceReader::read(&written);
    let found = &standby.buckets[&b"key"[..]];
    let expected = records(&primary, contents);
    // Compare decoded records: the seed keeps duplicate and reordered protobuf fields as they are.
    let decoded = |pairs: &[Pair]| -> BTreeMap<Vec<u8>, KeyValue> {
        let pairs = pairs.iter();
        pairs
            .map(|(key, value)| (key.clone(), KeyValue::decode(value.as_slice()).unwrap()))
            .collect()
    };
    assert!(decoded(found) == decoded(&expected));

    let held = read(written.as_slice()).unwrap();
    assert_eq!(held.revision, contents.revision);
    assert_eq!(held.compaction, contents.compaction);
    assert!(held.leases.is_empty() && held.alarms.is_empty() && held.orphans == 0);
    assert_eq!(held.cluster, Default::default());
    assert_eq!(held.raft, Default::default());
    let ours = &held.auth;
    let theirs = &contents.auth;
    assert_eq!(ours.is_enabled(), theirs.is_enabled());
    assert_eq!(ours.revision(), theirs.revision());
    assert_eq!((ours.users(), ours.roles()), (theirs.users(), theirs.roles()));
}

#[test]
fn seed_contains_the_data_of_the_primary() {
    for seed in 0..40 {
        let mut rng = Rng::with_seed(seed);
        let mut history = History::random(&mut rng, 100, 30, 300);
        if rng.bool() {
            // The primary may have been a standby itself.
            history.revision += rng.i64(0..2);
            let mut sub = 10;
            history.put(&reserved::checkpoint_key("s"), vec![1], 0, &mut sub);
            history.put(&reserved::promotion_key("s"), vec![1], 0, &mut sub);
            history.delete(&reserved::promotion_key("s"), &mut sub);
        }
        let built = build(&Shape::ETCD, &history.buckets());
        check(&built.file, &read(built.file.as_slice()).unwrap());
    }
}
