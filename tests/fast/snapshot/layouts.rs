//! Tests that files with any page size and layout are read as the reference reader reads them.

use std::cell::Cell;
use std::io;

use etcd_syncer_fakes::snapshot::compare::{assert_equal, elements};
use etcd_syncer_fakes::snapshot::judge::{Keyspace, ReferenceReader};
use etcd_syncer_model::pipeline::resolve::DigestKey;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{Contents, ValueReader, digests, read};
use fastrand::Rng;

use super::build::{Shape, build};
use super::history::History;

/// Asserts that values are read in file order and belong to the right keys, and that their digests
/// match.
pub(crate) fn assert_values(contents: &Contents, file: &[u8], expected: &Keyspace, rng: &mut Rng) {
    let wanted: Vec<usize> = (0..contents.keys.len()).filter(|_| rng.bool()).collect();
    let at = |place: usize| contents.keys.get(place).unwrap().value;
    let mut values =
        ValueReader::new(file, wanted.iter().map(|place| (at(*place), *place)).collect());
    let mut stored: Vec<_> = expected.keys.values().map(|stored| Some(&stored.4)).collect();
    let mut last = 0;
    while let Some((place, value)) = values.next_value().unwrap() {
        assert_eq!(stored[place].take().map(Vec::as_slice), Some(value));
        assert!(at(place).offset >= last);
        last = at(place).offset;
    }
    assert!(wanted.iter().all(|place| stored[*place].is_none()));

    let key = DigestKey::new(&[3; 32]);
    let expected = expected.keys.values().map(|stored| key.digest(&stored.4));
    let found = digests(file, &contents.keys, &key).unwrap();
    assert_eq!(found, expected.collect::<Vec<_>>());
}

/// A page source that counts the bytes read, and records the largest read.
pub(crate) struct Counted<'a> {
    pub(crate) file: &'a [u8],
    pub(crate) read_bytes: Cell<u64>,
    pub(crate) longest: Cell<usize>,
}

impl<'a> Counted<'a> {
    pub(crate) fn new(file: &'a [u8]) -> Self {
        Self { file, read_bytes: Cell::new(0), longest: Cell::new(0) }
    }
}

impl PageSource for Counted<'_> {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_bytes.set(self.read_bytes.get() + buffer.len() as u64);
        self.longest.set(self.longest.get().max(buffer.len()));
        self.file.read_exact_at(buffer, offset)
    }
}

fn check(shape: &Shape, history: &History, rng: &mut Rng) {
    let built = build(shape, &history.buckets());
    let reference = ReferenceReader::read(&built.file);
    let space = reference.keyspace();
    assert_eq!(elements(&built.file), reference);
    assert_eq!(space.revision, history.revision.max(history.scheduled.unwrap_or(0)));
    assert_eq!(space.keys.keys().collect::<Vec<_>>(), history.live.keys().collect::<Vec<_>>());
    let contents = read(built.file.as_slice()).unwrap();
    assert_equal(&contents, &built.file, &space);
    assert_values(&contents, &built.file, &space, rng);
    assert_eq!(contents.records, history.records.len() as u64);
    assert_eq!(
        contents.orphans,
        space.keys.values().filter(|stored| stored.3 == -9).count() as u64
    );
    assert_eq!(contents.raft.index.0, 77);
    assert_eq!(contents.compaction.is_pending(), history.scheduled > history.finished);
    assert_eq!(contents.leases.len() + contents.alarms.len() + contents.cluster.members.len(), 3);
    assert!(contents.auth.is_enabled() && contents.unknown_buckets.is_empty());
}

#[test]
fn files_with_any_layout_are_read() {
    let mut rng = Rng::with_seed(5);
    let mut reputs = 0;
    for round in 0..120 {
        let elements_max = [2, 3, 7, usize::MAX][rng.usize(0..4)];
        let shape = Shape {
            // Keep nearly empty pages small, or the file gets too large.
            page_bytes: 1024 << rng.usize(0..if elements_max > 7 { 7 } else { 3 }),
            elements_max,
            inline_bytes_max: [0, 200, 1024][rng.usize(0..3)],
            is_scattered: rng.bool(),
            newer_first: rng.bool(),
            extra_bytes: 512 * rng.usize(0..3),
            seed: round,
        };
        let revisions = rng.usize(0..400);
        let keys = rng.usize(1..100);
        let value_bytes = [0, 20, 300, 3000][rng.usize(0..4)];
        let history = History::random(&mut rng, revisions, keys, value_bytes);
        check(&shape, &history, &mut rng);
        let contents = read(build(&shape, &history.buckets()).file.as_slice()).unwrap();
        reputs += contents.reputs.len();
    }
    assert!(reputs > 100, "{reputs}");
}

#[test]
fn a_file_is_read_once() {
    let mut rng = Rng::with_seed(6);
    let history = History::random(&mut rng, 6000, 6000, 1000);
    for is_scattered in [false, true] {
        let shape = Shape { is_scattered, ..Shape::ETCD };
        let file = build(&shape, &history.buckets()).file;
        let counted = Counted::new(&file);
        let contents = read(&counted).unwrap();
        let read_bytes = counted.read_bytes.get();
        assert!(file.len() > 1 << 20 && contents.keys.len() > 500);
        assert!(read_bytes < file.len() as u64 * 11 / 10, "{read_bytes} of {}", file.len());
        assert!(counted.longest.get() <= 1 << 20);
    }
}

/// The expected bytes come from databases that etcd 3.5.1 wrote.
#[test]
fn generated_files_match_the_bytes_that_etcd_writes() {
    let auth = vec![
        (b"authEnabled".to_vec(), vec![1]),
        (b"authRevision".to_vec(), 11_u64.to_be_bytes().to_vec()),
    ];
    let buckets = [(b"alarm".to_vec(), vec![]), (b"auth".to_vec(), auth)];
    let file = build(&Shape::ETCD, &buckets).file;
    let file: String = file.iter().map(|byte| format!("{byte:02x}")).collect();
    let no_alarm = "00000000000000000000000000000000\
                    00000000000000000200000000000000";
    let auth = "0000000000000000000000000000000000000000000000000200020000000000\
                00000000200000000b00000001000000000000001c0000000c00000008000000\
                61757468456e61626c6564016175746852657669\
                73696f6e000000000000000b";
    for (name, vector) in [("alarm", no_alarm), ("auth", auth)] {
        let name: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
        assert!(file.contains(&format!("{name}{vector}")), "{name}");
    }
    assert_eq!(crc32c::crc32c(b"123456789"), 0xe306_9283);
}
