//! A sorted map from keys to their revisions, which needs a fraction of the memory of a `BTreeMap`.
//! The mirror stores the primary's keys in it. Pure.
//!
//! Adjacent keys share one allocation, a chunk, which is indexed by a base key that is not greater
//! than any of them. An entry consists of varints and omits the prefix shared with the base, so it
//! can be replaced without decoding the others.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;
use itertools::Itertools as _;
use prost::encoding::encode_varint;

/// A chunk is split when it reaches twice this many entries.
const CHUNK_KEYS: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyState {
    pub(super) created: Revision,
    pub(super) modified: Revision,
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    /// False if the lease did not exist when the key was written, as after a restore.
    pub(super) is_attached: bool,
    /// The start of the value's digest.
    pub(super) checksum: u32,
}

#[derive(Default)]
pub(super) struct PackedKeys {
    /// No chunk is empty.
    chunks: BTreeMap<Box<[u8]>, Box<[u8]>>,
    len: usize,
}

impl PackedKeys {
    /// `keys` must be strictly ascending.
    pub(super) fn from_sorted<'a>(keys: impl Iterator<Item = (&'a [u8], KeyState)>) -> Self {
        let mut packed = Self::default();
        for chunk in &keys.chunks(CHUNK_KEYS) {
            let chunk = chunk.collect_vec();
            packed.len += chunk.len();
            packed.add_chunk(&chunk);
        }
        packed
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn landmarks(&self) -> Landmarks {
        let bases = self.chunks.keys().step_by(Landmarks::SPACING / CHUNK_KEYS);
        bases.map(|base| Bytes::copy_from_slice(base)).collect()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<KeyState> {
        let (base, chunk) = self.chunk_of(key)?;
        find(base, chunk, key).state
    }

    /// The keys in `range`, ascending.
    pub(super) fn range(&self, range: &KeyRange) -> impl Iterator<Item = (Vec<u8>, KeyState)> {
        let start = range.start().as_ref();
        let first = self.chunk_of(start).map_or(start, |(base, _)| base);
        self.chunks
            .range::<[u8], _>((Bound::Included(first), Bound::Unbounded))
            .flat_map(|(base, chunk)| entries(base, chunk).map(Entry::decode))
            .skip_while(move |(key, _)| key.as_slice() < start)
            .take_while(|(key, _)| range.contains(key))
    }

    /// Sets a key, or removes it if `state` is `None`. Returns the previous state.
    pub(super) fn set(&mut self, key: &[u8], state: Option<KeyState>) -> Option<KeyState> {
        let (base, chunk) = self.chunk_of(key).unwrap_or_default();
        let Slot { place, state: old } = find(base, chunk, key);
        let mut bytes = Vec::with_capacity(chunk.len() + key.len() + 64);
        bytes.extend(&chunk[..place.start]);
        if let Some(state) = state {
            encode(base, key, state, &mut bytes);
        }
        bytes.extend(&chunk[place.end..]);
        let base = Box::from(base);
        self.len = self.len + usize::from(state.is_some()) - usize::from(old.is_some());
        if bytes.is_empty() {
            self.chunks.remove(&base);
        } else if old.is_none() && entries(&base, &bytes).count() >= 2 * CHUNK_KEYS {
            self.chunks.remove(&base);
            let keys = entries(&base, &bytes).map(Entry::decode).collect_vec();
            for half in keys.chunks(CHUNK_KEYS) {
                self.add_chunk(half);
            }
        } else {
            self.chunks.insert(base, bytes.as_slice().into());
        }
        old
    }

    fn chunk_of(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (base, chunk) = self.chunks.range::<[u8], _>(up_to).next_back()?;
        Some((base, chunk))
    }

    fn add_chunk(&mut self, keys: &[(impl AsRef<[u8]>, KeyState)]) {
        let Some((base, _)) = keys.first() else {
            return;
        };
        let base = base.as_ref();
        let mut bytes = Vec::new();
        for (key, state) in keys {
            encode(base, key.as_ref(), *state, &mut bytes);
        }
        self.chunks.insert(base.into(), bytes.as_slice().into());
    }
}

struct Slot {
    /// The bytes of a key's entry in a chunk, or the empty range at which to insert the key.
    place: Range<usize>,
    state: Option<KeyState>,
}

fn find(base: &[u8], chunk: &[u8], key: &[u8]) -> Slot {
    let mut at = 0;
    for entry in entries(base, chunk) {
        let (head, tail) = key.split_at(entry.prefix.len().min(key.len()));
        match (entry.prefix, entry.suffix).cmp(&(head, tail)) {
            Ordering::Less => at = entry.end,
            Ordering::Equal => {
                return Slot { place: at..entry.end, state: Some(entry.state()) };
            }
            Ordering::Greater => break,
        }
    }
    Slot { place: at..at, state: None }
}

struct Entry<'a> {
    prefix: &'a [u8],
    suffix: &'a [u8],
    numbers: &'a [u8],
    /// The offset of the next entry in the chunk.
    end: usize,
}

impl Entry<'_> {
    fn state(&self) -> KeyState {
        let mut numbers = self.numbers;
        let [created, age, version, lease, attached, checksum] =
            std::array::from_fn(|_| take_varint(&mut numbers).cast_signed());
        KeyState {
            created: Revision(created),
            modified: Revision(created.wrapping_add(age)),
            version,
            lease: LeaseId(lease),
            is_attached: attached != 0,
            checksum: u32::try_from(checksum).unwrap_or_default(),
        }
    }

    fn decode(self) -> (Vec<u8>, KeyState) {
        ([self.prefix, self.suffix].concat(), self.state())
    }
}

fn encode(base: &[u8], key: &[u8], state: KeyState, out: &mut Vec<u8>) {
    let shared = base.iter().zip(key).take_while(|(a, b)| a == b).count();
    encode_varint(shared as u64, out);
    encode_varint((key.len() - shared) as u64, out);
    out.extend(&key[shared..]);
    let age = state.modified.0.wrapping_sub(state.created.0);
    let attached = state.is_attached.into();
    let checksum = state.checksum.into();
    let numbers = [state.created.0, age, state.version, state.lease.0, attached, checksum];
    let numbers = numbers.map(i64::cast_unsigned);
    let bytes = numbers.map(prost::encoding::encoded_len_varint);
    encode_varint(bytes.iter().sum::<usize>() as u64, out);
    for number in numbers {
        encode_varint(number, out);
    }
}

/// The entries of a chunk that [`encode`] wrote.
fn entries<'a>(base: &'a [u8], chunk: &'a [u8]) -> impl Iterator<Item = Entry<'a>> {
    let mut rest = chunk;
    std::iter::from_fn(move || {
        let length = |rest: &mut &[u8]| usize::try_from(take_varint(rest)).ok();
        if rest.is_empty() {
            return None;
        }
        let prefix = &base[..length(&mut rest)?];
        let (suffix, numbers);
        let bytes = length(&mut rest)?;
        (suffix, rest) = rest.split_at(bytes);
        let bytes = length(&mut rest)?;
        (numbers, rest) = rest.split_at(bytes);
        Some(Entry { prefix, suffix, numbers, end: chunk.len() - rest.len() })
    })
}

fn take_varint(bytes: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let Some(&byte) = bytes.split_off_first() {
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
        shift += 7;
    }
    number
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    fn key(rng: &mut Rng) -> Vec<u8> {
        let tail = (0..rng.usize(1..6)).map(|_| [0, 1, b'a', 0xff][rng.usize(..4)]).collect_vec();
        [vec![b'a'; 200 * rng.usize(..2)], tail].concat()
    }

    fn state(rng: &mut Rng) -> KeyState {
        let mut number = || rng.i64(..) >> rng.u32(..64);
        KeyState {
            created: Revision(number()),
            modified: Revision(number()),
            version: number(),
            lease: LeaseId(number()),
            is_attached: rng.bool(),
            checksum: rng.u32(..),
        }
    }

    #[test]
    fn it_behaves_like_a_btree_map() {
        for seed in 0..10 {
            let rng = &mut Rng::with_seed(seed);
            let mut model: BTreeMap<_, _> =
                (0..seed * 20).map(|_| (key(rng), state(rng))).collect();
            let sorted = model.iter().map(|(key, state)| (key.as_slice(), *state));
            let mut packed = PackedKeys::from_sorted(sorted);
            for step in 0..3_000 {
                let [key, other] = std::array::from_fn(|_| key(rng));
                let new = (rng.u8(..4) > 0).then(|| state(rng));
                let old = match new {
                    Some(new) => model.insert(key.clone(), new),
                    None => model.remove(&key),
                };
                assert_eq!(packed.set(&key, new), old, "seed {seed}");
                assert_eq!(packed.get(&other), model.get(&other).copied());
                assert_eq!(packed.len(), model.len());
                if let Some(range) = KeyRange::between(key.into(), other.into())
                    && step % 50 == 0
                {
                    let expected = model.range::<[u8], _>(range.bounds());
                    let expected = expected.map(|(key, state)| (key.clone(), *state));
                    assert!(packed.range(&range).eq(expected), "seed {seed}");
                }
            }
            for (key, state) in model {
                assert_eq!(packed.set(&key, None), Some(state));
            }
            assert!(packed.chunks.is_empty());
        }
    }

    #[test]
    fn a_key_takes_less_than_25_bytes_in_either_order_of_insertion() {
        for step in [1, -1] {
            let mut packed = PackedKeys::default();
            for number in (0..10_000).map(|at| 1_000_000 + at * step) {
                let state = KeyState {
                    created: Revision(number),
                    modified: Revision(number),
                    version: 1,
                    lease: LeaseId(0),
                    is_attached: false,
                    checksum: u32::MAX,
                };
                let key = format!("/registry/pods/default/pod-{number:010}");
                packed.set(key.as_bytes(), Some(state));
            }
            let bytes: usize =
                packed.chunks.iter().map(|(base, all)| 32 + base.len() + all.len()).sum();
            assert!(bytes < 25 * packed.len(), "{bytes}");
        }
    }
}
