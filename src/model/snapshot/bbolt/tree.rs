//! Opens a bbolt database, lists its buckets, and walks each bucket's B+tree level by level.

use super::error::damaged;
use super::limits::DEPTH_MAX;
use super::page::{Bounds, HEADER_BYTES, PageHeader, PageItem, PageItems, PageKind};
use super::reader::PageReader;
use super::visited::Visited;
use super::{BboltError, Meta, PageSource, u64_at};

#[derive(Debug)]
pub struct Database<S> {
    source: S,
    meta: Meta,
}

#[derive(Debug)]
pub struct NamedBucket {
    pub name: Box<[u8]>,
    pub bucket: Bucket,
}

/// The location of a bucket's content. Walking the bucket consumes this value.
#[derive(Debug)]
pub struct Bucket(BucketRoot);

#[derive(Debug)]
enum BucketRoot {
    /// The root page of the bucket's tree.
    Tree(u64),
    /// An inline bucket: `bytes` bytes at file offset `at`, within `page`.
    Inline { page: u64, at: u64, bytes: usize },
}

#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// File offset of the value.
    pub value_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Ascending by key.
    Key,
    /// File order, the fastest for a large bucket. Elements of one page still ascend by key.
    File,
}

impl<S: PageSource> Database<S> {
    /// Reads and validates the meta pages.
    pub fn open(source: S) -> Result<Self, BboltError> {
        let meta = Meta::choose(&source)?;
        Ok(Self { source, meta })
    }

    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Returns a walker and the top-level buckets, sorted by name.
    pub fn buckets(&self) -> Result<(Walker<'_, S>, Vec<NamedBucket>), BboltError> {
        let root = self.meta.root;
        let high_water = self.meta.high_water;
        let mut walker = Walker {
            reader: PageReader::new(&self.source, self.meta.page_bytes, high_water),
            visited: Visited::new(high_water),
        };
        let mut buckets = Vec::new();
        walker.walk_tree(root, Order::Key, |found| {
            if !found.item.is_bucket {
                let index = found.item.index;
                let flaw =
                    format!("element {index} is outside any bucket, which etcd never writes");
                return Err(damaged(found.page, flaw));
            }
            let place = BucketRoot::parse(&found).map_err(|flaw| damaged(found.page, flaw))?;
            buckets.push(NamedBucket { name: found.item.key.into(), bucket: Bucket(place) });
            Ok(())
        })?;
        Ok((walker, buckets))
    }
}

impl BucketRoot {
    fn parse(found: &LeafItem<'_>) -> Result<Self, String> {
        let value = found.item.value;
        let bad_length =
            || format!("the bucket in element {} has {} bytes", found.item.index, value.len());
        let root = u64_at(value, 0).ok_or_else(bad_length)?;
        match root {
            0 if value.len() >= BUCKET_BYTES + HEADER_BYTES => {
                Ok(Self::Inline { page: found.page, at: found.value_at(), bytes: value.len() })
            }
            1.. if value.len() == BUCKET_BYTES => Ok(Self::Tree(root)),
            _ => Err(bad_length()),
        }
    }
}

/// Walks the buckets of one database, and fails if it reaches any page twice.
#[derive(Debug)]
pub struct Walker<'a, S> {
    reader: PageReader<'a, S>,
    visited: Visited,
}

/// An element of a leaf, and its location.
struct LeafItem<'a> {
    page: u64,
    /// File offset of the page, which may be inline in a bucket's value.
    at: u64,
    item: PageItem<'a>,
}

impl LeafItem<'_> {
    fn value_at(&self) -> u64 {
        self.at.saturating_add(self.item.value_at as u64)
    }
}

impl<S: PageSource> Walker<'_, S> {
    /// Calls `visit` for each element of the bucket, and stops at the first error.
    pub fn walk<E: From<BboltError>>(
        &mut self,
        bucket: Bucket,
        order: Order,
        mut visit: impl FnMut(Element<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let visit = |found: LeafItem<'_>| {
            if found.item.is_bucket {
                let index = found.item.index;
                let flaw = format!("element {index} is a nested bucket, which etcd never creates");
                return Err(damaged(found.page, flaw).into());
            }
            visit(Element {
                key: found.item.key,
                value: found.item.value,
                value_at: found.value_at(),
            })
        };
        match bucket.0 {
            BucketRoot::Tree(root) => self.walk_tree(root, order, visit),
            BucketRoot::Inline { page, at, bytes } => self.walk_inline(page, at, bytes, visit),
        }
    }

    fn walk_tree<E: From<BboltError>>(
        &mut self,
        root: u64,
        order: Order,
        mut visit: impl FnMut(LeafItem<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.claim(root)?;
        let mut level = TreeLevel::of_root(root);
        for _ in 0..DEPTH_MAX {
            if order == Order::File {
                level.sort_by_file_order();
            }
            level = self.walk_level(&level, &mut visit)?;
            if level.pages.is_empty() {
                return Ok(());
            }
        }
        let page = level.pages.first().map_or(root, |page| page.id);
        Err(damaged(page, format!("it is more than {DEPTH_MAX} levels deep")).into())
    }

    /// For a level of leaves, visits their elements. For a level of branches, returns the level
    /// below.
    fn walk_level<E: From<BboltError>>(
        &mut self,
        level: &TreeLevel,
        visit: &mut impl FnMut(LeafItem<'_>) -> Result<(), E>,
    ) -> Result<TreeLevel, E> {
        let mut below = TreeLevel::default();
        let mut kind = None;
        for (place, page) in level.pages.iter().enumerate() {
            let ahead = level.pages.iter().skip(place + 1).map(|page| page.id);
            let header = self.reader.header(page.id, ahead)?;
            for more in 1..=u64::from(header.overflow) {
                self.claim(page.id.saturating_add(more))?;
            }
            // In a valid B+tree, all leaves are at the same depth.
            if *kind.get_or_insert(header.kind) != header.kind {
                return Err(damaged(page.id, "its level mixes leaf and branch pages").into());
            }
            let flawed = |flaw: String| E::from(damaged(page.id, flaw));
            let (bytes, at) = self.reader.page(page.id, header)?;
            let mut items = PageItems::of(bytes, header, level.bounds(page)).map_err(flawed)?;
            match header.kind {
                PageKind::Branch => {
                    let children = below.take(&mut items, level.bounds(page)).map_err(flawed)?;
                    for child in below.pages.get(children..).unwrap_or_default() {
                        self.claim(child.id)?;
                    }
                }
                PageKind::Leaf => {
                    while let Some(item) = items.next().map_err(flawed)? {
                        let page = page.id;
                        visit(LeafItem { page, at, item })?;
                    }
                }
            }
        }
        Ok(below)
    }

    fn walk_inline<E: From<BboltError>>(
        &mut self,
        page: u64,
        at: u64,
        bytes: usize,
        mut visit: impl FnMut(LeafItem<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut value = vec![0; bytes];
        self.reader.source.fill(&mut value, at)?;
        let flawed = |flaw: String| E::from(damaged(page, flaw));
        let inner = value.get(BUCKET_BYTES..).unwrap_or_default();
        let at = at.saturating_add(BUCKET_BYTES as u64);
        let is_leaf = |header: &PageHeader| header.kind == PageKind::Leaf && header.overflow == 0;
        let header = PageHeader::parse(inner, 0).ok().filter(is_leaf);
        let header = header
            .ok_or_else(|| damaged(page, "the page of an inline bucket is not a single leaf"))?;
        let mut items = PageItems::of(inner, header, Bounds::default()).map_err(flawed)?;
        while let Some(item) = items.next().map_err(flawed)? {
            visit(LeafItem { page, at, item })?;
        }
        match items.rest() {
            0 => Ok(()),
            rest => {
                Err(flawed(format!("an inline bucket has {rest} bytes after its last element")))
            }
        }
    }

    /// Marks a page as visited. Fails if it does not exist or was visited before.
    fn claim(&mut self, id: u64) -> Result<(), BboltError> {
        if !(2..self.reader.high_water).contains(&id) {
            return Err(damaged(id, "the page does not exist"));
        }
        if !self.visited.claim(id) {
            return Err(damaged(id, "it is referenced twice"));
        }
        Ok(())
    }
}

/// The pages at one depth of a tree.
#[derive(Debug, Default)]
struct TreeLevel {
    pages: Vec<LevelPage>,
    /// The separator keys, concatenated, and the end offset of each.
    keys: Vec<u8>,
    ends: Vec<usize>,
}

/// A page, and the indexes of its bounds among the keys of its level.
#[derive(Clone, Copy, Debug)]
struct LevelPage {
    id: u64,
    lower: u32,
    upper: u32,
}

impl TreeLevel {
    /// Not part of the generic walk, which would get a copy of the sort for each visitor.
    fn sort_by_file_order(&mut self) {
        self.pages.sort_unstable_by_key(|page| page.id);
    }

    fn of_root(id: u64) -> Self {
        Self {
            pages: vec![LevelPage { id, lower: UNBOUNDED, upper: UNBOUNDED }],
            ..Self::default()
        }
    }

    /// Adds the children of a branch, and returns the index of the first child in `pages`.
    fn take(&mut self, items: &mut PageItems<'_>, parent: Bounds<'_>) -> Result<usize, String> {
        let children = self.pages.len();
        while let Some(item) = items.next()? {
            let lower = self.add_key(item.key)?;
            if let Some(before) = self.pages.get_mut(children..).and_then(<[_]>::last_mut) {
                before.upper = lower;
            }
            self.pages.push(LevelPage { id: item.child, lower, upper: UNBOUNDED });
        }
        if let Some(upper) = parent.upper {
            let upper = self.add_key(upper)?;
            if let Some(last) = self.pages.last_mut() {
                last.upper = upper;
            }
        }
        Ok(children)
    }

    fn add_key(&mut self, key: &[u8]) -> Result<u32, String> {
        let place = u32::try_from(self.ends.len()).ok();
        let place = place.filter(|place| *place != UNBOUNDED);
        self.keys.extend_from_slice(key);
        self.ends.push(self.keys.len());
        place.ok_or_else(|| "its level has more than four billion pages".to_owned())
    }

    fn bounds(&self, page: &LevelPage) -> Bounds<'_> {
        Bounds { lower: self.key(page.lower), upper: self.key(page.upper) }
    }

    /// Returns the separator key with this index; None for `UNBOUNDED`.
    fn key(&self, place: u32) -> Option<&[u8]> {
        let place = usize::try_from(place).ok()?;
        let end = *self.ends.get(place)?;
        let start = match place.checked_sub(1) {
            Some(before) => *self.ends.get(before)?,
            None => 0,
        };
        self.keys.get(start..end)
    }
}

const UNBOUNDED: u32 = u32::MAX;
/// The bucket header, which precedes the page of an inline bucket.
const BUCKET_BYTES: usize = 16;
