//! Walks the page trees of buckets, level by level.

use super::page::{Bounds, HEADER_BYTES, PageHeader, PageItem, PageItems, PageKind};
use super::reader::PageReader;
use super::visited::Visited;
use super::{BboltError, Meta, PageFlaw, PageSource, u64_at};

/// More levels than any tree has: a branch page has at least two children wherever bbolt wrote it.
pub(super) const DEPTH_MAX: usize = 32;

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

/// The location of a bucket's content. It can be walked once.
#[derive(Debug)]
pub struct Bucket(BucketRoot);

#[derive(Debug)]
enum BucketRoot {
    /// In a tree with this root.
    Tree(u64),
    /// In these bytes of the file, which lie in this page.
    Inline { page: u64, at: u64, bytes: usize },
}

#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Where in the file the value begins.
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
    /// Reads and checks the meta pages.
    pub fn open(source: S) -> Result<Self, BboltError> {
        let meta = Meta::choose(&source)?;
        Ok(Self { source, meta })
    }

    #[must_use]
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The top-level buckets, ascending by name, and a walker for them.
    pub fn buckets(&self) -> Result<(Walker<'_, S>, Vec<NamedBucket>), BboltError> {
        let (root, high_water) = (self.meta.root, self.meta.high_water);
        let mut walker = Walker {
            reader: PageReader::new(&self.source, self.meta.page_bytes, high_water),
            visited: Visited::new(high_water),
            high_water,
        };
        let mut buckets = Vec::new();
        walker.walk_tree(root, Order::Key, |found| {
            if !found.item.is_bucket {
                return Err(PageFlaw::NotInBucket(found.item.index).of(found.page));
            }
            let place = BucketRoot::parse(&found).map_err(|flaw| flaw.of(found.page))?;
            buckets.push(NamedBucket {
                name: found.item.key.into(),
                bucket: Bucket(place),
            });
            Ok(())
        })?;
        Ok((walker, buckets))
    }
}

impl BucketRoot {
    fn parse(found: &LeafItem<'_>) -> Result<Self, PageFlaw> {
        let value = found.item.value;
        let bad_length = PageFlaw::BucketLength(found.item.index, value.len());
        let root = u64_at(value, 0).ok_or(bad_length)?;
        match root {
            0 if value.len() >= BUCKET_BYTES + HEADER_BYTES => Ok(Self::Inline {
                page: found.page,
                at: found.value_at(),
                bytes: value.len(),
            }),
            1.. if value.len() == BUCKET_BYTES => Ok(Self::Tree(root)),
            _ => Err(bad_length),
        }
    }
}

/// Walks buckets of one database; no page is reached twice by one walker.
#[derive(Debug)]
pub struct Walker<'a, S> {
    reader: PageReader<'a, S>,
    visited: Visited,
    high_water: u64,
}

/// An element of a leaf, and where it was found.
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
    /// Stops at the first error of `visit`.
    pub fn walk<E: From<BboltError>>(
        &mut self,
        bucket: Bucket,
        order: Order,
        mut visit: impl FnMut(Element<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let visit = |found: LeafItem<'_>| {
            if found.item.is_bucket {
                return Err(PageFlaw::NestedBucket(found.item.index)
                    .of(found.page)
                    .into());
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
                level.pages.sort_unstable_by_key(|page| page.id);
            }
            level = self.walk_level(&level, &mut visit)?;
            if level.pages.is_empty() {
                return Ok(());
            }
        }
        let page = level.pages.first().map_or(root, |page| page.id);
        Err(PageFlaw::TooDeep.of(page).into())
    }

    /// Visits the elements of a level's leaves, or returns the level below its branches.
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
            // In a B+tree that bbolt wrote all leaves lie at one depth.
            if *kind.get_or_insert(header.kind) != header.kind {
                return Err(PageFlaw::Uneven.of(page.id).into());
            }
            let flawed = |flaw: PageFlaw| E::from(flaw.of(page.id));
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
        let flawed = |flaw: PageFlaw| E::from(flaw.of(page));
        let inner = value.get(BUCKET_BYTES..).unwrap_or_default();
        let at = at.saturating_add(BUCKET_BYTES as u64);
        let header = PageHeader::parse(inner, 0).map_err(|_| flawed(PageFlaw::InlinePage))?;
        if header.kind != PageKind::Leaf || header.overflow != 0 {
            return Err(flawed(PageFlaw::InlinePage));
        }
        let mut items = PageItems::of(inner, header, Bounds::default()).map_err(flawed)?;
        while let Some(item) = items.next().map_err(flawed)? {
            visit(LeafItem { page, at, item })?;
        }
        match items.rest() {
            0 => Ok(()),
            rest => Err(flawed(PageFlaw::InlineRest(rest))),
        }
    }

    /// Marks a page as reached.
    fn claim(&mut self, id: u64) -> Result<(), BboltError> {
        if !(2..self.high_water).contains(&id) {
            return Err(PageFlaw::NoSuchPage.of(id));
        }
        if !self.visited.claim(id) {
            return Err(PageFlaw::ReachedTwice.of(id));
        }
        Ok(())
    }
}

/// The pages of one depth of a tree.
#[derive(Debug, Default)]
struct TreeLevel {
    pages: Vec<LevelPage>,
    /// The separator keys, concatenated, and the end of each.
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
    fn of_root(id: u64) -> Self {
        Self {
            pages: vec![LevelPage {
                id,
                lower: UNBOUNDED,
                upper: UNBOUNDED,
            }],
            ..Self::default()
        }
    }

    /// Adds the children of a branch, and returns the place of the first.
    fn take(&mut self, items: &mut PageItems<'_>, parent: Bounds<'_>) -> Result<usize, PageFlaw> {
        let children = self.pages.len();
        while let Some(item) = items.next()? {
            let lower = self.add_key(item.key)?;
            if let Some(before) = self.pages.get_mut(children..).and_then(<[_]>::last_mut) {
                before.upper = lower;
            }
            self.pages.push(LevelPage {
                id: item.child,
                lower,
                upper: UNBOUNDED,
            });
        }
        if let Some(upper) = parent.upper {
            let upper = self.add_key(upper)?;
            if let Some(last) = self.pages.last_mut() {
                last.upper = upper;
            }
        }
        Ok(children)
    }

    fn add_key(&mut self, key: &[u8]) -> Result<u32, PageFlaw> {
        let place = u32::try_from(self.ends.len()).ok();
        let place = place.filter(|place| *place != UNBOUNDED);
        self.keys.extend_from_slice(key);
        self.ends.push(self.keys.len());
        place.ok_or(PageFlaw::TooWide)
    }

    fn bounds(&self, page: &LevelPage) -> Bounds<'_> {
        Bounds {
            lower: self.key(page.lower),
            upper: self.key(page.upper),
        }
    }

    /// The key at a place; None for a page without that bound.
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
