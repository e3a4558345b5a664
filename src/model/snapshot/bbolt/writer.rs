//! Writes a new bbolt database sequentially to any [`Write`] and [`Seek`] output, for seeds, bases
//! and snapshots built from the client API.
//!
//! ```text
//! pages 0 and 1   meta, written last
//! page 2          an empty freelist
//! page 3 and on   each bucket's tree, leaves before their branches; then the root bucket
//! ```
//!
//! - Keys arrive in ascending order, so each page is filled completely and written once. Only one
//!   page per level of the current tree is in memory.
//! - Every branch gets at least two children: bbolt panics when it merges a branch with a single
//!   child.
//! - Not supported: inline buckets, which only save space, and page sizes other than 4096 bytes,
//!   which every bbolt accepts.
//!
//! # Source
//! bbolt `node.go`, `write`, `rebalance`; `db.go`, `init`; 1.3 to 1.5.

use std::collections::BTreeMap;
use std::io::{self, Seek, SeekFrom, Write};

use super::meta::Meta;
use super::page::{BRANCH, BUCKET, ELEMENT_BYTES, HEADER_BYTES, KEY_BYTES_MAX, LEAF};

#[derive(Debug)]
pub struct BboltWriter<W> {
    out: W,
    next_page: u64,
    /// The root page of each bucket, by name.
    buckets: BTreeMap<Vec<u8>, u64>,
}

/// A bucket that is being written. It becomes part of the database only when `finish` is called.
#[derive(Debug)]
pub struct BucketWriter<'a, W> {
    writer: &'a mut BboltWriter<W>,
    name: Vec<u8>,
    /// The flags of every leaf element.
    flags: u32,
    last_key: Vec<u8>,
    /// The unwritten page of each level, leaves first.
    levels: Vec<PageDraft>,
}

impl<W: Write + Seek> BboltWriter<W> {
    /// Starts an empty database. `out` must be positioned at its start.
    pub fn new(mut out: W) -> io::Result<Self> {
        // The meta pages are filled in at the end.
        out.write_all(&[0; 2 * PAGE_BYTES])?;
        out.write_all(&padded(header(FREELIST_PAGE, FREELIST, 0, 0)))?;
        Ok(Self { out, next_page: FREELIST_PAGE + 1, buckets: BTreeMap::new() })
    }

    pub fn bucket(&mut self, name: impl AsRef<[u8]>) -> BucketWriter<'_, W> {
        BucketWriter {
            writer: self,
            name: name.as_ref().into(),
            flags: 0,
            last_key: Vec::new(),
            levels: vec![PageDraft::default()],
        }
    }

    /// Writes the root bucket and the meta pages.
    pub fn finish(mut self) -> io::Result<W> {
        let buckets = std::mem::take(&mut self.buckets);
        let mut tree = self.bucket("");
        tree.flags = BUCKET;
        for (name, root) in buckets {
            // A bucket header: the root page, and a sequence number that etcd never uses.
            let value = [root.to_le_bytes(), [0; 8]].concat();
            tree.put(&name, &value)?;
        }
        let root = tree.flush()?;
        self.out.seek(SeekFrom::Start(0))?;
        for txid in [0, 1] {
            let meta =
                Meta { page_bytes: PAGE_BYTES as u64, root, high_water: self.next_page, txid };
            self.out.write_all(&padded(meta.encode(FREELIST_PAGE)))?;
        }
        self.out.seek(SeekFrom::End(0))?;
        self.out.flush()?;
        Ok(self.out)
    }

    /// Writes a page with its overflow pages, and returns its id.
    fn write(&mut self, node: &PageDraft, kind: u16, flags: u32) -> io::Result<u64> {
        let id = self.next_page;
        let bytes = node.bytes();
        let pages = bytes.div_ceil(PAGE_BYTES);
        let count = u16::try_from(node.elements.len()).map_err(|_| invalid("too many elements"))?;
        let mut head = header(id, kind, count, as_u32(pages - 1)?);
        let mut data = bytes - node.data.len();
        for element in &node.elements {
            let [pos, key, value] = [
                as_u32(data - head.len())?,
                as_u32(element.key_bytes)?,
                as_u32(element.value_bytes)?,
            ];
            if kind == BRANCH {
                head.extend([pos, key].map(u32::to_le_bytes).concat());
                head.extend(element.child.to_le_bytes());
            } else {
                head.extend([flags, pos, key, value].map(u32::to_le_bytes).concat());
            }
            data += element.key_bytes + element.value_bytes;
        }
        self.out.write_all(&head)?;
        self.out.write_all(&node.data)?;
        self.out.write_all(&vec![0; pages * PAGE_BYTES - bytes])?;
        self.next_page += pages as u64;
        Ok(id)
    }
}

impl<W: Write + Seek> BucketWriter<'_, W> {
    /// Keys must ascend. An invalid key or value is [`io::ErrorKind::InvalidInput`].
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if key.is_empty() || as_u32(key.len())? > KEY_BYTES_MAX {
            return Err(invalid("a key is empty or too long"));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(invalid("a value is too long"));
        }
        // `last_key` starts empty and keys are never empty, so the first key passes.
        if *key <= *self.last_key {
            return Err(invalid("keys are out of order"));
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.add(0, key, value, 0)
    }

    pub fn finish(mut self) -> io::Result<()> {
        let root = self.flush()?;
        self.writer.buckets.insert(self.name, root);
        Ok(())
    }

    /// Adds an element to the page of a level, or starts a new page if that one is full.
    fn add(&mut self, level: usize, key: &[u8], value: &[u8], child: u64) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(PageDraft::default());
        }
        let node = &mut self.levels[level];
        let allocated = node.bytes().next_multiple_of(PAGE_BYTES);
        let unused = allocated - node.bytes();
        let is_too_empty = match level {
            0 => unused > allocated / UNUSED_SHARE_MAX,
            _ => node.elements.len() < 3,
        };
        if is_too_empty || ELEMENT_BYTES + key.len() + value.len() <= unused {
            node.push(key, value, child);
            return Ok(());
        }
        let mut full = std::mem::take(node);
        // The last child moves to the new page, so that no branch ends up with a single one.
        if level > 0
            && let Some((key, element)) = full.pop()
        {
            node.push(&key, &[], element.child);
        }
        node.push(key, value, child);
        self.write(level, &full)
    }

    /// Writes a page and links it from the level above.
    fn write(&mut self, level: usize, node: &PageDraft) -> io::Result<()> {
        let id = self.writer.write(node, kind(level), self.flags)?;
        self.add(level + 1, node.first_key(), &[], id)
    }

    /// Writes the remaining pages, and returns the root page.
    fn flush(&mut self) -> io::Result<u64> {
        let mut level = 0;
        loop {
            let node = std::mem::take(&mut self.levels[level]);
            if level + 1 == self.levels.len() {
                return self.writer.write(&node, kind(level), self.flags);
            }
            self.write(level, &node)?;
            level += 1;
        }
    }
}

fn kind(level: usize) -> u16 {
    if level == 0 { LEAF } else { BRANCH }
}

/// A page that is being filled.
#[derive(Debug, Default)]
struct PageDraft {
    elements: Vec<DraftElement>,
    /// The keys and values of all elements, concatenated.
    data: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct DraftElement {
    key_bytes: usize,
    value_bytes: usize,
    /// The child's page id in a branch; 0 in a leaf.
    child: u64,
}

impl PageDraft {
    /// The length of the page up to the end of the last element.
    fn bytes(&self) -> usize {
        HEADER_BYTES + ELEMENT_BYTES * self.elements.len() + self.data.len()
    }

    fn push(&mut self, key: &[u8], value: &[u8], child: u64) {
        self.elements.push(DraftElement { key_bytes: key.len(), value_bytes: value.len(), child });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Removes the last element of a branch, and returns it with its key.
    fn pop(&mut self) -> Option<(Vec<u8>, DraftElement)> {
        let element = self.elements.pop()?;
        let key = self.data.split_off(self.data.len() - element.key_bytes);
        Some((key, element))
    }

    fn first_key(&self) -> &[u8] {
        let first = self.elements.first().map_or(0, |first| first.key_bytes);
        self.data.get(..first).unwrap_or_default()
    }
}

fn header(id: u64, kind: u16, count: u16, overflow: u32) -> Vec<u8> {
    let id = id.to_le_bytes();
    let overflow = overflow.to_le_bytes();
    let both = [kind, count].map(u16::to_le_bytes).concat();
    [&id[..], &both, &overflow].concat()
}

fn padded(mut page: Vec<u8>) -> Vec<u8> {
    page.resize(PAGE_BYTES, 0);
    page
}

fn as_u32(size: usize) -> io::Result<u32> {
    u32::try_from(size).map_err(|_| invalid("a page is too long"))
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

const PAGE_BYTES: usize = 4096;
/// A leaf grows into overflow pages until at most its size divided by this number is unused.
const UNUSED_SHARE_MAX: usize = 10;
const FREELIST_PAGE: u64 = 2;
const FREELIST: u16 = 0x10;
/// bbolt's maximum value size.
const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;

    use super::super::{Database, Order};
    use super::*;

    type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

    fn written(buckets: &BTreeMap<&str, Pairs>) -> Vec<u8> {
        let mut writer = BboltWriter::new(Cursor::new(Vec::new())).unwrap();
        for (name, pairs) in buckets {
            let mut bucket = writer.bucket(name);
            for (key, value) in pairs {
                bucket.put(key, value).unwrap();
            }
            bucket.finish().unwrap();
        }
        writer.finish().unwrap().into_inner()
    }

    #[test]
    fn values_of_any_size_leave_little_space_unused() {
        for bytes in [256, 1_500, 2_100, 4_200, 9_000] {
            let pair = |number: u32| (number.to_be_bytes().to_vec(), vec![7; bytes]);
            let pairs: Pairs = (0..500).map(pair).collect();
            let file = written(&BTreeMap::from([("key", pairs.clone())]));
            let needed = 500 * (ELEMENT_BYTES + 4 + bytes) + 8 * PAGE_BYTES;
            assert!(file.len() <= needed * 9 / 8, "{bytes}: {}", file.len());
            assert!(read(&file)["key"] == pairs, "{bytes}");
        }
    }

    fn read(file: &[u8]) -> BTreeMap<String, Pairs> {
        let database = Database::open(file).unwrap();
        assert_eq!(database.meta().database_bytes(), file.len() as u64);
        let (mut walker, buckets) = database.buckets().unwrap();
        let mut all = BTreeMap::new();
        for named in buckets {
            let mut pairs = Pairs::new();
            let visit = |element: super::super::Element<'_>| {
                pairs.insert(element.key.into(), element.value.into());
                Ok::<(), crate::snapshot::bbolt::BboltError>(())
            };
            walker.walk(named.bucket, Order::Key, visit).unwrap();
            all.insert(String::from_utf8(named.name.into()).unwrap(), pairs);
        }
        all
    }

    fn check(buckets: &BTreeMap<&str, Pairs>) {
        let found = read(&written(buckets));
        let named = buckets.iter();
        let expected = named.map(|(name, pairs)| ((*name).to_owned(), pairs.clone()));
        assert!(found == expected.collect());
    }

    #[test]
    fn no_buckets_and_empty_ones_are_read_back() {
        check(&BTreeMap::new());
        check(&BTreeMap::from([("a", Pairs::new()), ("b", Pairs::new())]));
    }

    #[test]
    fn a_tree_of_any_width_is_read_back() {
        // A branch could be left with one child when a level starts its last page. Try every count
        // around those boundaries, for trees of two and three levels.
        let key = |number: u32| [&number.to_be_bytes()[..], &[7; 300]].concat();
        for count in (1..60).chain(140..200).chain([2_000]) {
            let pairs = (0..count).map(|number| (key(number), vec![1; 600]));
            let file = written(&BTreeMap::from([("key", pairs.clone().collect())]));
            assert!(read(&file)["key"] == pairs.collect::<Pairs>(), "{count}");
            for page in file.chunks(PAGE_BYTES) {
                let is_branch = page[8..10] == BRANCH.to_le_bytes();
                let children = u16::from_le_bytes([page[10], page[11]]);
                assert!(!is_branch || children >= 2, "{count}");
            }
        }
    }

    #[test]
    fn empty_oversized_and_unordered_keys_are_rejected() {
        let mut writer = BboltWriter::new(Cursor::new(Vec::new())).unwrap();
        let mut bucket = writer.bucket("key");
        bucket.put(b"b", b"").unwrap();
        for key in [&b""[..], b"a", b"b", &[b'c'; 32_769]] {
            let error = bucket.put(key, b"").unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        }
        bucket.put(&[b'c'; 32_768], b"").unwrap();
        bucket.finish().unwrap();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn arbitrary_buckets_round_trip(
            small in prop::collection::btree_map(
                prop::collection::vec(any::<u8>(), 1..40),
                prop::collection::vec(any::<u8>(), 0..200),
                0..600,
            ),
            large in prop::collection::btree_map(
                prop::collection::vec(any::<u8>(), 1..9_000),
                (any::<u8>(), 0..40_000_usize).prop_map(|(byte, length)| vec![byte; length]),
                0..30,
            ),
        ) {
            check(&BTreeMap::from([("large", large), ("none", Pairs::new()), ("small", small)]));
        }
    }
}
