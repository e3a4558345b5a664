//! Chooses the order in which the log is read from one base to the next, so that each revision is
//! seen once although the timelines of a group overlap. Pure.

use std::cmp::Reverse;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};

use crate::object::{Base, Object, Timeline};
use crate::range::Range;

/// A base, and its log up to the next base.
#[derive(Clone, Copy)]
pub(super) struct Stretch<'r, 'a> {
    pub(super) range: &'r Range<'a>,
    pub(super) base: &'a Object<Base>,
    pub(super) next: Option<&'a Object<Base>>,
}

impl<'r, 'a> Stretch<'r, 'a> {
    /// In log order.
    pub(super) fn all_of(range: &'r Range<'a>) -> impl Iterator<Item = Self> {
        range.bases.iter().enumerate().map(move |(place, base)| Self {
            range,
            base,
            next: range.bases.get(place + 1).copied(),
        })
    }

    pub(super) fn first_revision(&self) -> Revision {
        self.base.content.revision
    }

    fn last_index(&self) -> RaftIndex {
        self.next.map_or(self.range.last, |next| next.content.index)
    }

    fn has_entries(&self) -> bool {
        self.last_index() > self.base.content.index
    }

    /// True if a replay of `timeline` up to `index` has passed the whole stretch. Revisions cannot
    /// show that, because an entry need not create one.
    pub(super) fn ends_by(&self, timeline: Timeline, index: RaftIndex) -> bool {
        self.base.timeline == timeline && self.last_index() <= index
    }

    pub(super) fn revision_bound(&self) -> Revision {
        self.next.map_or(self.range.revision_bound(), |next| next.content.revision)
    }
}

/// Removes the stretch of a group that is read next, after the revisions up to `seen`. A log is
/// preferred, because it also has the requests and their users.
pub(super) fn take_next<'r, 'a>(
    unread: &mut Vec<Stretch<'r, 'a>>,
    seen: Option<Revision>,
) -> Option<Stretch<'r, 'a>> {
    unread.retain(|stretch| {
        // A request without a revision may be an attempt to release a lock.
        Some(stretch.revision_bound()) > seen
            || Some(stretch.first_revision()) == seen && stretch.has_entries()
    });
    let earliest = unread.iter().map(Stretch::first_revision).min();
    let start = seen.max(earliest)?;
    let places = (0..unread.len()).filter(|place| unread[*place].first_revision() <= start);
    let best = places.min_by_key(|place| {
        let stretch = &unread[*place];
        (stretch.base.timeline.feed, Reverse(stretch.first_revision()))
    })?;
    Some(unread.remove(best))
}
