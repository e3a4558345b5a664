//! Validates the prefixes and computes the set of keys that they select, for `Scope::new`. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;

use super::error::{ScopeError, ScopeProblem};
use super::prefixes::{EXCLUDE, INCLUDE, Prefixes, Rewrite, starting_with};
use crate::pipeline::reserved;

/// The limit for the total length of all prefixes, which are written with every checkpoint.
const BYTES_MAX: usize = 4096;

impl Prefixes {
    /// Rejects empty prefixes, conflicting rewrites and an excessive total length.
    pub(super) fn check(&self) -> Result<(), ScopeError> {
        for (option, prefixes) in [(INCLUDE, &self.include), (EXCLUDE, &self.exclude)] {
            if prefixes.iter().any(Bytes::is_empty) {
                return Err(ScopeProblem::Empty { option }.into());
            }
        }
        for (place, rewrite) in self.rewrite.iter().enumerate() {
            if rewrite.to.is_empty() {
                let rewrite = rewrite.clone();
                return Err(ScopeProblem::NoName { rewrite }.into());
            }
            let mut others = self.rewrite.iter().skip(place + 1);
            if let Some(other) = others.find(|other| other.from == rewrite.from) {
                return Err(ScopeProblem::Ambiguous(rewrite.clone(), other.clone()).into());
            }
        }
        let bytes = self.bytes();
        if bytes > BYTES_MAX {
            return Err(ScopeProblem::TooLong { bytes, most: BYTES_MAX }.into());
        }
        Ok(())
    }

    /// The primary's keys in scope. A prefix without any effect is rejected: it is probably a
    /// mistake, and a mistake here omits keys or replicates keys that should stay private.
    pub(super) fn keys(&self) -> Result<RangeSet, ScopeError> {
        let ours = reserved::range();
        let mut keys = RangeSet::default();
        for prefix in &self.include {
            let region: Vec<_> = self
                .mode
                .region(prefix)
                .into_iter()
                .flat_map(|range| range.without(&ours))
                .collect();
            if region.is_empty() {
                return Err(ScopeProblem::IncludesReserved(prefix.clone()).into());
            }
            region.into_iter().for_each(|range| keys.insert(range));
        }
        if self.include.is_empty() {
            keys = everything().into_iter().collect();
        }
        let included = keys.clone();
        for prefix in &self.exclude {
            let region = self.mode.region(prefix);
            if !region.iter().any(|range| included.overlaps(range)) {
                return Err(ScopeProblem::NothingToExclude(prefix.clone()).into());
            }
            region.iter().for_each(|range| keys.remove(range));
        }
        let is_left = |prefix: &&Bytes| !keys.overlaps(&starting_with(prefix));
        if let Some(prefix) = self.include.iter().find(is_left) {
            return Err(ScopeProblem::Excluded(prefix.clone()).into());
        }
        if keys.is_empty() {
            return Err(ScopeProblem::Nothing.into());
        }
        Ok(keys)
    }

    fn bytes(&self) -> usize {
        let prefixes = self.include.iter().chain(&self.exclude);
        let rewrites = self.rewrite.iter().map(|Rewrite { from, to }| from.len() + to.len());
        prefixes.map(Bytes::len).chain(rewrites).sum()
    }
}

/// All keys except the reserved ones.
pub(super) fn everything() -> Vec<KeyRange> {
    starting_with(&Bytes::new()).without(&reserved::range())
}
