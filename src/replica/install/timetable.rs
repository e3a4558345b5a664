//! Chooses the revisions at which a reconstruction puts one key. Pure.
//!
//! The first and the last put decide the key's create and mod revision. The puts between them only
//! count towards its version, so they are spread out, and share their revisions with other keys'.

use etcd_syncer_base::etcd::ids::Revision;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Put {
    /// Creates a key that is put again later.
    Creation,
    /// Only raises the key's version.
    EarlierVersion,
    /// Gives the key its final value.
    Last,
}

/// What a key needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    /// The earliest revision for a put. A key that is created gets exactly this one.
    pub(super) first: Revision,
    pub(super) last: Revision,
    pub(super) is_created: bool,
    pub(super) puts: i64,
}

impl Wanted {
    /// The nearest number of puts that the revisions allow.
    pub(super) fn possible_puts(self) -> i64 {
        let fewest = if self.is_created && self.first < self.last { 2 } else { 1 };
        self.puts.clamp(fewest, self.last.0 - self.first.0 + 1)
    }
}

/// The remaining puts of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timetable {
    creation: Option<Revision>,
    earlier_versions: i64,
    /// The revision of the next earlier version, and the distance to the one after it.
    next: i64,
    stride: i64,
    last: Revision,
}

impl Timetable {
    /// Keys with the same `group` put their earlier versions in the same revisions, if possible.
    pub(super) fn new(wanted: Wanted, group: i64) -> Self {
        let Wanted { first, last, is_created, .. } = wanted;
        let creation = (is_created && first < last).then_some(first);
        let earlier_versions = wanted.possible_puts() - 1 - i64::from(creation.is_some());
        let from = first.0 + i64::from(creation.is_some());
        // Each power of two divides the next, so keys with different strides meet too.
        let stride = 1 << ((last.0 - from) / earlier_versions.max(1)).max(1).ilog2();
        let next = from + (group - from).rem_euclid(stride);
        Self { creation, earlier_versions, next, stride, last }
    }

    pub(super) fn next_put(&self) -> (Revision, Put) {
        match self.creation {
            Some(revision) => (revision, Put::Creation),
            None if self.earlier_versions > 0 => (Revision(self.next), Put::EarlierVersion),
            None => (self.last, Put::Last),
        }
    }

    /// Passes the next put, and returns the revision of the one after it.
    pub(super) fn advance(&mut self) -> Option<Revision> {
        match self.next_put().1 {
            Put::Creation => self.creation = None,
            Put::EarlierVersion => {
                self.earlier_versions -= 1;
                self.next += self.stride;
            }
            Put::Last => return None,
        }
        Some(self.next_put().0)
    }
}

#[cfg(test)]
mod tests {
    use itertools::{Itertools as _, iproduct};

    use super::*;

    fn revisions(wanted: Wanted, group: i64) -> Vec<i64> {
        let mut timetable = Timetable::new(wanted, group);
        let first = timetable.next_put().0;
        std::iter::successors(Some(first), |_| timetable.advance()).map(|at| at.0).collect()
    }

    #[test]
    fn every_key_that_a_primary_can_have_gets_its_three_numbers() {
        for (first, span, is_created, group) in iproduct!(2..10, 1..40, [false, true], 0..9) {
            let last = first + span - 1;
            let fewest = if is_created && span > 1 { 2 } else { 1 };
            for puts in fewest..=span {
                let wanted =
                    Wanted { first: Revision(first), last: Revision(last), is_created, puts };
                let at = revisions(wanted, group);
                assert_eq!(i64::try_from(at.len()).unwrap(), puts, "{wanted:?}");
                assert!(at.is_sorted_by(|one, next| one < next), "{wanted:?}: {at:?}");
                assert!(at[0] == first || !is_created && at[0] > first, "{wanted:?}: {at:?}");
                assert_eq!(at.last(), Some(&last));
            }
        }
    }

    #[test]
    fn an_impossible_version_keeps_the_revisions() {
        let wanted =
            |puts| Wanted { first: Revision(5), last: Revision(7), is_created: true, puts };
        assert_eq!(revisions(wanted(9), 0), [5, 6, 7]);
        assert_eq!(revisions(wanted(-1), 0), [5, 7]);
    }

    #[test]
    fn the_keys_of_a_group_share_few_revisions() {
        let all = (0..200).flat_map(|key| {
            let (first, last) = (Revision(2 + key), Revision(1_000_000 + key));
            revisions(Wanted { first, last, is_created: true, puts: 4_000 + key }, 0)
        });
        assert!(all.unique().count() < 7_000);
    }
}
