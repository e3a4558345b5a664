use std::collections::BTreeSet;

use fastrand::Rng;

use super::*;

const LIMIT: usize = 50;

/// A model of etcd that counts its work: each request visits every key in the requested range.
struct Model {
    keys: Vec<Bytes>,
    requests: usize,
    visited: usize,
}

impl Model {
    fn new(keys: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut keys: Vec<Bytes> = keys.into_iter().map(Bytes::from).collect();
        keys.sort_unstable();
        keys.dedup();
        Self { keys, requests: 0, visited: 0 }
    }

    fn keys_in(&self, range: &KeyRange) -> &[Bytes] {
        let place = |bound: &Bytes| self.keys.partition_point(|key| key < bound);
        &self.keys[place(range.start())..range.end().map_or(self.keys.len(), place)]
    }

    /// Serves the next request, and returns the keys with the range that they cover.
    fn serve(&mut self, pager: &mut Pager) -> Option<(Vec<Bytes>, KeyRange)> {
        let request = pager.request()?;
        let all = self.keys_in(&request.range);
        let count = all.len();
        let page = all[..all.len().min(request.limit)].to_vec();
        self.requests += 1;
        self.visited += count;
        let last = page.last().filter(|_| count > page.len());
        let summary = PageSummary {
            keys: page.len(),
            bytes: page.len() * 99,
            continues_after: last.map(AsRef::as_ref),
        };
        let covered = pager.advance(&request, summary);
        Some((page, covered))
    }

    fn read_all(&mut self, size: PageSize) {
        let mut pager = unguided(everything(), size);
        let mut read = Vec::new();
        while let Some((page, _)) = self.serve(&mut pager) {
            read.extend(page);
            assert!(pager.marks.len() <= 100);
        }
        assert!(read == self.keys, "keys were skipped or repeated");
    }
}

fn unguided(range: KeyRange, size: PageSize) -> Pager {
    Pager::new(range, size, Landmarks::unavailable())
}

fn everything() -> KeyRange {
    KeyRange::from(Bytes::from_static(&[0]))
}

fn sequential(count: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..count).map(|number| format!("k/{number:08}").into_bytes())
}

/// Keys as Kubernetes writes them: by resource kind and namespace, with deployments of very uneven
/// sizes.
fn kubernetes(rng: &mut Rng, count: usize) -> Vec<Vec<u8>> {
    let kinds = ["pods", "events", "leases", "apiextensions.k8s.io/crds"];
    let mut keys = Vec::new();
    while keys.len() < count {
        let kind = kinds[rng.usize(..kinds.len())];
        let namespace = rng.u8(..);
        let prefix = format!("/registry/{kind}/ns-{namespace}/app-{:x}", rng.u32(..));
        for _ in 0..(count / 5 / rng.usize(1..100).pow(2)).max(1) {
            keys.push(format!("{prefix}-{:05x}", rng.u32(..1 << 20)).into_bytes());
        }
    }
    keys
}

fn distributions(seed: u64, count: usize) -> Vec<(&'static str, Vec<Vec<u8>>)> {
    let rng = &mut Rng::with_seed(seed);
    let long = "x".repeat(200);
    let group = rng.usize(LIMIT..LIMIT * 20);
    let kubernetes = kubernetes(rng, count);
    let mut each = |key: &dyn Fn(&mut Rng, usize) -> Vec<u8>| -> Vec<Vec<u8>> {
        (0..count).map(|number| key(rng, number)).collect()
    };
    vec![
        ("sequential", sequential(count).collect()),
        ("kubernetes", kubernetes),
        ("unpadded", each(&|_, n| n.to_string().into())),
        ("big-endian", each(&|_, n| n.to_be_bytes().into())),
        ("binary", each(&|rng, _| rng.u128(..).to_be_bytes().into())),
        ("hashes", each(&|rng, _| format!("{:032x}", rng.u128(..)).into())),
        ("long prefix", each(&|_, n| format!("{long}{n:07}").into())),
        (
            "groups with long prefixes",
            each(&|_, n| format!("{:04}/{long}/{:04}", n / group, n % group).into()),
        ),
        ("two symbols", each(&|rng, _| (0..40).map(|_| rng.u8(..2) * 0xff).collect())),
    ]
}

#[test]
fn work_is_near_linear_for_any_distribution() {
    // If requests had no estimated end, etcd would visit each key 50 and 500 times on average.
    for (pages, visits_max, seeds) in [(100, 25, 0..8), (1_000, 50, 8..10)] {
        for seed in seeds {
            for (name, keys) in distributions(seed, pages * LIMIT) {
                let mut model = Model::new(keys);
                model.read_all(PageSize::Keys(LIMIT));
                let keys = model.keys.len();
                let requests = model.requests;
                let visits = model.visited / keys;
                let case = format!("{name}, seed {seed}: {requests} requests, {visits} visits");
                assert!(visits <= visits_max, "{case}");
                assert!(requests <= keys.div_ceil(LIMIT) * 3 / 2, "{case}");
            }
        }
    }
}

#[test]
fn small_ranges_take_no_extra_request() {
    for count in 0..=LIMIT * 5 {
        let mut model = Model::new(sequential(count));
        model.read_all(PageSize::Keys(LIMIT));
        assert_eq!(model.requests, count.div_ceil(LIMIT).max(1));
    }
}

#[test]
fn the_limit_follows_the_size_of_the_values() {
    let size = PageSize::Bytes { target: 100_000, first_limit: 4 };
    let mut model = Model::new(sequential(5_000));
    let mut pager = unguided(everything(), size);
    let sizes = std::iter::from_fn(|| model.serve(&mut pager).map(|(page, _)| page.len()));
    assert_eq!(sizes.take(5).collect::<Vec<_>>(), [4, 32, 256, 1_000, 1_000]);
    let shrunk = std::iter::from_fn(|| pager.shrink().then_some(pager.limit));
    assert_eq!(shrunk.collect::<Vec<_>>(), [125, 15, 1]);
}

/// Uses short keys with extreme byte values, and writes, failures and seeks between the pages.
#[test]
fn pages_cover_the_range_exactly_despite_writes_and_seeks() {
    let key = |rng: &mut Rng| -> Vec<u8> {
        let bytes = (0..rng.usize(1..6)).map(|_| [0, 1, 0x7f, 0xfe, 0xff][rng.usize(..5)]);
        bytes.collect()
    };
    for seed in 0..500 {
        let rng = &mut Rng::with_seed(seed);
        let mut keys: BTreeSet<_> = (0..rng.usize(..200)).map(|_| key(rng)).collect();
        let range = KeyRange::between(key(rng).into(), key(rng).into()).unwrap_or_else(everything);
        let mut pager = unguided(range.clone(), PageSize::Keys(rng.usize(..10)));
        let mut cursor = Some(range.start().clone());
        loop {
            let mut model = Model::new(keys.clone());
            let Some((page, covered)) = model.serve(&mut pager) else {
                break;
            };
            assert_eq!(Some(covered.start()), cursor.as_ref(), "seed {seed}");
            assert_eq!(page, model.keys_in(&covered), "seed {seed}");
            cursor = covered.end().cloned();
            let other = key(rng);
            match rng.u8(..20) {
                0 => drop(pager.shrink()),
                1 if range.contains(&other) => {
                    pager.seek(&other);
                    cursor = Some(other.into());
                }
                2..10 => drop(keys.remove(&other)),
                _ => drop(keys.insert(other)),
            }
        }
        assert_eq!(cursor.as_ref(), range.end(), "seed {seed}");
    }
}

#[test]
fn rereading_half_of_each_page_keeps_the_requests_bounded() {
    let mut model = Model::new(sequential(LIMIT * 500));
    let mut pager = unguided(everything(), PageSize::Keys(LIMIT));
    while let Some((page, _)) = model.serve(&mut pager) {
        if let Some(key) = page.get(LIMIT / 2) {
            pager.seek(key);
        }
    }
    assert!(model.visited <= model.keys.len() * 50, "{}", model.visited);
}

#[test]
fn extrapolation_carries_and_stays_short() {
    let end = |from: &[u8], to: &[u8]| extrapolate(from, to).map(Vec::from);
    assert_eq!(end(b"k1", b"k3"), Some(b"k5".to_vec()));
    assert_eq!(end(&[1], &[1, 0x90]), Some(vec![2, 0x20]));
    assert_eq!(end(&[1, 0xff], &[2]), Some(vec![2, 1]));
    assert_eq!(end(&[1], &[0x90]), None);
    assert_eq!(end(&[1; 100_000], &[2; 100_000]), Some(vec![3; 8]));
    let long = |last| [vec![7; END_BYTES_MAX], vec![last]].concat();
    assert_eq!(end(&long(1), &long(2)), None);
}

#[test]
fn known_keys_limit_each_request_to_its_page() {
    for (name, keys) in distributions(1, 5_000) {
        let mut model = Model::new(keys);
        let mut pager = unguided(everything(), PageSize::Keys(LIMIT));
        let mut read = Vec::new();
        loop {
            pager.end_next_page(|rest, limit| model.keys_in(rest).get(limit).cloned());
            let Some((page, _)) = model.serve(&mut pager) else {
                break;
            };
            read.extend(page);
        }
        assert_eq!(read, model.keys, "{name}");
        assert_eq!(model.visited, model.keys.len(), "{name}");
    }
}
