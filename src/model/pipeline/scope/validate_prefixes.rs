//! Validates the prefixes and computes the set of keys that they select, for `Scope::new`. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};

use super::prefix_syntax::show;
use super::prefixes::{EXCLUDE, INCLUDE, Prefixes, REWRITE, Rewrite, starting_with};
use crate::pipeline::reserved;

/// The limit for the total length of all prefixes, which are written with every checkpoint.
const BYTES_MAX: usize = 4096;

impl Prefixes {
    /// Rejects empty prefixes, conflicting rewrites and an excessive total length.
    pub(super) fn check(&self) -> Result<(), Fatal> {
        for (option, prefixes) in [(INCLUDE, &self.include), (EXCLUDE, &self.exclude)] {
            if prefixes.iter().any(Bytes::is_empty) {
                return Err(fatal![
                    Cause::Usage,
                    "--{option}: an empty prefix matches every key",
                    hint = "omit the option, or unset its environment variable"
                ]
                .about_option(option));
            }
        }
        for (place, rewrite) in self.rewrite.iter().enumerate() {
            if rewrite.to.is_empty() {
                let from = show(&rewrite.from);
                return Err(fatal![
                    Cause::Usage,
                    "--rewrite-prefix {rewrite}: the key {from:?} itself would have an empty name \
                     on the standby",
                    hint = "specify a prefix of at least one byte after the ="
                ]
                .about_option(REWRITE));
            }
            let mut others = self.rewrite.iter().skip(place + 1);
            if let Some(other) = others.find(|other| other.from == rewrite.from) {
                return Err(fatal![
                    Cause::Usage,
                    "--rewrite-prefix {rewrite} and {other} conflict",
                    hint = "omit one of the two"
                ]
                .about_option(REWRITE));
            }
        }
        let bytes = self.bytes();
        if bytes > BYTES_MAX {
            return Err(fatal![
                Cause::Usage,
                "--include-prefix, --exclude-prefix and --rewrite-prefix total {bytes} bytes, but \
                 the limit is {BYTES_MAX}",
                hint = "use fewer or shorter prefixes"
            ]
            .about_option(INCLUDE));
        }
        Ok(())
    }

    /// The primary's keys in scope. A prefix without any effect is rejected: it is probably a
    /// mistake, and a mistake here omits keys or replicates keys that should stay private.
    pub(super) fn keys(&self) -> Result<RangeSet, Fatal> {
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
                let prefix = show(prefix);
                return Err(fatal![
                    Cause::Usage,
                    "--include-prefix {prefix}: these keys are reserved for etcd-syncer and are \
                     never replicated",
                    hint = "omit this prefix"
                ]
                .about_option(INCLUDE));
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
                let prefix = show(prefix);
                return Err(fatal![
                    Cause::Usage,
                    "--exclude-prefix {prefix}: no included key has this prefix",
                    hint = "correct or omit it"
                ]
                .about_option(EXCLUDE));
            }
            region.iter().for_each(|range| keys.remove(range));
        }
        let is_left = |prefix: &&Bytes| !keys.overlaps(&starting_with(prefix));
        if let Some(prefix) = self.include.iter().find(is_left) {
            let prefix = show(prefix);
            return Err(fatal![
                Cause::Usage,
                "--include-prefix {prefix}: --exclude-prefix excludes all of these keys and takes \
                 precedence",
                hint = "omit one of the two"
            ]
            .about_option(INCLUDE));
        }
        if keys.is_empty() {
            return Err(fatal![
                Cause::Usage,
                "--exclude-prefix: every key is excluded, so there is nothing to replicate"
            ]
            .about_option(EXCLUDE));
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
