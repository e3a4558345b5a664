//! Tests with files that bbolt itself wrote, compared with what bbolt reads from them.

use std::path::Path;

use etcd_syncer_fakes::snapshot::compare::{assert_equal, elements};
use etcd_syncer_fakes::snapshot::judge::ReferenceReader;
use etcd_syncer_model::snapshot::read;

use super::corruption::page_flaw;

pub(super) fn file(name: &str) -> Vec<u8> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/bbolt");
    std::fs::read(directory.join(name)).unwrap()
}

/// Summarizes the buckets in the output format of the Go program that wrote the fixtures.
fn described(found: &ReferenceReader) -> String {
    let lines = found.buckets.iter().map(|(name, elements)| {
        let hash = elements.iter().fold(0, |hash, (key, value)| {
            crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value)
        });
        let name = name.escape_ascii();
        format!("{name} {} {hash:08x}\n", elements.len())
    });
    lines.collect()
}

#[test]
fn bbolt_fixtures_are_read_as_bbolt_reads_them() {
    for (name, page_bytes, keys) in
        [("1k-freelist", 1024, 133), ("4k-freelist", 4096, 67), ("16k", 16_384, 53)]
    {
        let database = file(&format!("{name}.db"));
        let found = elements(&database);
        assert_eq!(described(&found).as_bytes(), file(&format!("{name}.txt")), "{name}");
        assert_eq!(found, ReferenceReader::read(&database), "{name}");
        let contents = read(database.as_slice()).unwrap();
        assert_equal(&contents, &database, &found.keyspace());
        assert_eq!(contents.database.page_bytes, page_bytes);
        assert_eq!(contents.keys.len(), keys, "{name}");
    }
}

#[test]
fn the_second_meta_page_is_found_without_the_first() {
    for name in ["1k-freelist.db", "4k-freelist.db", "16k.db"] {
        let mut database = file(name);
        let whole = read(database.as_slice()).unwrap();
        database[..80].fill(0);
        let found = read(database.as_slice()).unwrap();
        // In a copy made by bbolt, both meta pages point to the same data.
        assert_eq!(found.database.txid + 1, whole.database.txid, "{name}");
        assert_eq!(found.keys.len(), whole.keys.len());
    }
}

#[test]
fn a_bucket_inside_a_bucket_is_refused() {
    let flaw = page_flaw(read(file("nested.db").as_slice()).unwrap_err());
    assert!(flaw.contains("is a nested bucket"), "{flaw}");
}
