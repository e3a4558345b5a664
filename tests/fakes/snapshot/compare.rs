//! Compares etcd-syncer's database reader with the tests' reference reader.

use std::collections::BTreeSet;

use etcd_syncer_model::snapshot::bbolt::{BboltError, Database, Order};
use etcd_syncer_model::snapshot::{Contents, value};

use super::judge::{Keyspace, ReferenceReader};

/// Asserts that the revisions, keys, metadata and values in `contents` match `expected`.
pub fn assert_equal(contents: &Contents, file: &[u8], expected: &Keyspace) {
    assert_eq!(contents.revision.0, expected.revision);
    assert_eq!(contents.compaction.revision().0, expected.compact_revision);
    let reputs = contents.reputs.iter().map(|(at, key)| (at.0, key.to_vec()));
    assert_eq!(reputs.collect::<BTreeSet<_>>(), expected.reputs);
    assert_eq!(contents.keys.len(), expected.keys.len());
    for (key, (name, stored)) in contents.keys.iter().zip(&expected.keys) {
        let value = value(file, key.value).unwrap().to_vec();
        let created = key.created.0;
        let modified = key.modified.0;
        let found = (created, modified, key.version, key.lease.0, value);
        assert_eq!((key.key, &found), (name.as_slice(), stored));
        assert_eq!(contents.keys.find(name), Some(key));
    }
    assert_eq!(contents.keys.find(b"no such key"), None);
}

/// Returns all elements in key order, as etcd-syncer's reader finds them.
pub fn elements(file: &[u8]) -> ReferenceReader {
    let database = Database::open(file).unwrap();
    let (mut walker, buckets) = database.buckets().unwrap();
    let mut found = ReferenceReader::default();
    for named in buckets {
        let elements = found.buckets.entry(named.name.to_vec()).or_default();
        let walked = walker.walk(named.bucket, Order::Key, |element| {
            let start = usize::try_from(element.value_at).unwrap();
            assert_eq!(&file[start..start + element.value.len()], element.value);
            elements.push((element.key.to_vec(), element.value.to_vec()));
            Ok::<(), BboltError>(())
        });
        walked.unwrap();
    }
    found
}
