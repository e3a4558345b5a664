//! `Scope`: filters keys, and renames them by the longest matching rewrite. Rejects rewrites whose
//! results collide. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};

use super::prefix_syntax::show;
use super::prefixes::{Prefixes, REWRITE, Rewrite, starting_with};
use super::validate_prefixes::everything;
use crate::pipeline::reserved;

/// A validated scope.
#[derive(Clone, Debug)]
pub struct Scope {
    prefixes: Prefixes,
    /// Sorted by primary key.
    parts: Vec<Part>,
    /// The same parts, sorted by standby key.
    by_standby: Vec<Part>,
    /// The standby ranges of all parts, with adjacent ranges joined.
    standby: Vec<KeyRange>,
}

/// A range of keys that share one rewrite.
#[derive(Clone, Debug)]
struct Part {
    primary: KeyRange,
    standby: KeyRange,
    rewrite: Rewrite,
}

impl Scope {
    /// Validates the prefixes and builds their scope.
    pub fn new(prefixes: Prefixes) -> Result<Self, Fatal> {
        prefixes.check()?;
        let keys = prefixes.keys()?;
        let parts = parts(&prefixes, keys)?;
        let scope = Self::of(prefixes.canonical(), parts);
        check_targets(&scope.by_standby)?;
        Ok(scope)
    }

    /// All keys, without rewrites.
    pub fn all() -> Self {
        let parts = everything().into_iter().map(Part::kept).collect();
        Self::of(Prefixes::default(), parts)
    }

    fn of(prefixes: Prefixes, mut parts: Vec<Part>) -> Self {
        let mut by_standby = parts.clone();
        by_standby.sort_by(|a, b| a.standby.start().cmp(b.standby.start()));
        parts.sort_by(|a, b| a.primary.start().cmp(b.primary.start()));
        let mut standby: Vec<KeyRange> = Vec::new();
        for part in &by_standby {
            match standby.last_mut() {
                Some(last) if last.end() == Some(part.standby.start()) => {
                    *last = last.hull(&part.standby);
                }
                Some(_) | None => standby.push(part.standby.clone()),
            }
        }
        Self { prefixes, parts, by_standby, standby }
    }

    /// The scope's prefixes, in canonical form.
    pub fn prefixes(&self) -> &Prefixes {
        &self.prefixes
    }

    /// True if the stream owns every key of the standby, which no other client can then use.
    pub fn is_whole(&self) -> bool {
        self.prefixes == Prefixes::default()
    }

    pub fn is_shared(&self) -> bool {
        self.prefixes.mode.is_shared()
    }

    /// The standby name of the primary's `key`, or `None` if it is not replicated.
    pub fn to_standby(&self, key: &Bytes) -> Option<Bytes> {
        let Rewrite { from, to } = &self.part_of(key)?.rewrite;
        Some(renamed(key, from, to))
    }

    /// True if the primary's `key` is replicated.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.part_of(key).is_some()
    }

    /// The primary name of the standby's `key`, or `None` if it is not in scope.
    pub fn to_primary(&self, key: &Bytes) -> Option<Bytes> {
        let parts = &self.by_standby;
        let after = parts.partition_point(|part| part.standby.start() <= key);
        let part = parts.get(after.checked_sub(1)?)?;
        let Rewrite { from, to } = &part.rewrite;
        part.standby.contains(key).then(|| renamed(key, to, from))
    }

    /// Maps a range of the primary to standby ranges that cover exactly its replicated keys. The
    /// ranges are ascending and do not overlap.
    pub fn ranges_to_standby(&self, range: &KeyRange) -> Vec<KeyRange> {
        let first = self.parts_up_to(range.start()).saturating_sub(1);
        let parts = self.parts.iter().skip(first);
        let near = parts.take_while(|part| {
            let is_before = |end: &Bytes| part.primary.start() < end;
            range.end().is_none_or(is_before)
        });
        let mut ranges: Vec<KeyRange> = near
            .filter_map(|part| {
                let keys = part.primary.intersection(range)?;
                Some(part.rewrite.rewrite_range(&keys))
            })
            .collect();
        ranges.sort_by(|a, b| a.start().cmp(b.start()));
        ranges
    }

    /// Maps a standby range back to the primary. The range must lie within one of the
    /// [`Scope::parts`].
    pub fn range_to_primary(&self, range: &KeyRange) -> Option<KeyRange> {
        let part = self.parts.iter().find(|part| part.standby.contains(range.start()))?;
        let Rewrite { from, to } = part.rewrite.clone();
        let back = Rewrite { from: to, to: from };
        back.rewrite_range(range).intersection(&part.primary)
    }

    /// The standby ranges that can contain replicated keys. They are ascending, and neither overlap
    /// nor touch.
    pub fn standby_ranges(&self) -> &[KeyRange] {
        &self.standby
    }

    /// A range of standby keys that both scopes have.
    pub fn overlap(&self, other: &Self) -> Option<KeyRange> {
        self.standby.iter().find_map(|ours| {
            let mut theirs = other.standby.iter();
            theirs.find_map(|theirs| theirs.intersection(ours))
        })
    }

    /// Pairs of a primary range and its standby range. Keys keep their order within a pair.
    pub fn parts(&self) -> impl Iterator<Item = (&KeyRange, &KeyRange)> {
        self.parts.iter().map(|part| (&part.primary, &part.standby))
    }

    fn part_of(&self, key: &[u8]) -> Option<&Part> {
        let part = self.parts.get(self.parts_up_to(key).checked_sub(1)?)?;
        part.primary.contains(key).then_some(part)
    }

    /// The number of parts that start at or before `key`.
    fn parts_up_to(&self, key: &[u8]) -> usize {
        self.parts.partition_point(|part| part.primary.start().as_ref() <= key)
    }
}

impl Default for Scope {
    fn default() -> Self {
        Self::all()
    }
}

impl Part {
    /// A part whose keys are not rewritten.
    fn kept(keys: KeyRange) -> Self {
        Self { primary: keys.clone(), standby: keys, rewrite: Rewrite::default() }
    }
}

impl Rewrite {
    /// Rewrites a range whose keys all start with `from`.
    fn rewrite_range(&self, keys: &KeyRange) -> KeyRange {
        let Self { from, to } = self;
        if from == to {
            return keys.clone();
        }
        let start = renamed(keys.start(), from, to);
        // An end without the prefix is the first key after all keys with the prefix.
        let end = match keys.end().filter(|end| end.starts_with(from)) {
            Some(end) => Some(renamed(end, from, to)),
            None => starting_with(to).end().cloned(),
        };
        match end {
            Some(end) => KeyRange::between(start.clone(), end).unwrap_or_else(|| {
                // Unreachable: keys with a common prefix keep their order.
                KeyRange::single(&start)
            }),
            None => KeyRange::from(start),
        }
    }
}

/// Replaces the prefix `from` of `key` with `to`.
fn renamed(key: &Bytes, from: &Bytes, to: &Bytes) -> Bytes {
    if from == to {
        return key.clone();
    }
    let rest = key.get(from.len()..).unwrap_or_default();
    [to, rest].concat().into()
}

/// Divides the keys in scope into parts.
fn parts(prefixes: &Prefixes, keys: RangeSet) -> Result<Vec<Part>, Fatal> {
    let mut rest = keys;
    let mut parts = Vec::new();
    let mut longest_first: Vec<&Rewrite> = prefixes.rewrite.iter().collect();
    longest_first.sort_by_key(|rewrite| std::cmp::Reverse(rewrite.from.len()));
    for rewrite in longest_first {
        let region = starting_with(&rewrite.from);
        if !rest.overlaps(&region) {
            let from = show(&rewrite.from);
            return Err(fatal![
                Cause::Usage,
                "--rewrite-prefix {rewrite}: no key in scope starts with {from:?}, or longer \
                 rewrites match all such keys",
                hint = "correct or omit it"
            ]
            .about_option(REWRITE));
        }
        let taken = rest.iter().filter_map(|keys| keys.intersection(&region));
        parts.extend(taken.map(|primary| Part {
            standby: rewrite.rewrite_range(&primary),
            primary,
            rewrite: rewrite.clone(),
        }));
        rest.remove(&region);
    }
    parts.extend(rest.iter().cloned().map(Part::kept));
    Ok(parts)
}

/// Checks that no standby name is reserved or used twice.
fn check_targets(by_standby: &[Part]) -> Result<(), Fatal> {
    let ours = reserved::range();
    for part in by_standby {
        if let Some(shared) = part.standby.intersection(&ours) {
            let rewrite = &part.rewrite;
            let key = show(&renamed(shared.start(), &rewrite.to, &rewrite.from));
            let name = show(shared.start());
            return Err(fatal![
                Cause::Usage,
                "--rewrite-prefix {rewrite}: the primary's key {key} would be {name} on the \
                 standby, which is reserved for etcd-syncer",
                hint = "specify a different prefix after the ="
            ]
            .about_option(REWRITE));
        }
    }
    // The ranges are sorted, so if any two overlap, two adjacent ones do.
    for (first, other) in by_standby.iter().zip(by_standby.iter().skip(1)) {
        if let Some(shared) = first.standby.intersection(&other.standby) {
            let name = shared.start().clone();
            let origin = |part: &Part| renamed(&name, &part.rewrite.to, &part.rewrite.from);
            let mut keys = [origin(first), origin(other)];
            keys.sort();
            let [first, other] = keys.map(|key| show(&key));
            let name = show(&name);
            return Err(fatal![
                Cause::Usage,
                "--rewrite-prefix: the primary's keys {first} and {other} would both be {name} on \
                 the standby",
                hint = "exclude one of them with --exclude-prefix, or rewrite to an unused prefix"
            ]
            .about_option(REWRITE));
        }
    }
    Ok(())
}
