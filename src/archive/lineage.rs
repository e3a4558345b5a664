//! Derives from the links between timelines where each history ends, and where it has gaps. Pure.

use std::cmp::Reverse;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::catalog::Catalog;
use super::note::{Course, Link, Note, Origin, Relation};
use super::object::{Object, Timeline};
use super::range::Range;
use super::run::Run;
use crate::segment_timing::{SEGMENT_STEP_MAX, UPLOAD_DELAY_MAX};

/// A time that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Gap {
    pub from: Timestamp,
    pub until: Timestamp,
}

impl Catalog {
    /// True if the predecessor's cluster kept running beside the successor's.
    pub(super) fn is_fork(&self, link: &Link) -> bool {
        link.course == Course::Forks || self.goes_beyond(link.predecessor, link.time)
    }

    /// The links from a timeline back to the start of its history, the newest first.
    pub(super) fn links_before(&self, timeline: Timeline) -> impl Iterator<Item = Link> {
        let lineage = self.lineage(timeline).into_iter().dropping_back(1);
        lineage.filter_map(|successor| self.link(successor))
    }

    /// True if the cluster of `later` has taken over the clients of `earlier`.
    pub(super) fn replaces(&self, later: Timeline, earlier: Timeline) -> bool {
        if self.abandoned_at(earlier).is_some_and(|time| self.goes_beyond(later, time)) {
            return true;
        }
        let shared = self.lineage(earlier);
        if shared.contains(&self.group_of(later)) {
            return false;
        }
        let Some(branch) = self.links_before(later).find(|link| shared.contains(&link.predecessor))
        else {
            return false;
        };
        // If both branches were promoted, neither wins.
        let other_branch =
            self.links_before(earlier).find(|link| link.predecessor == branch.predecessor);
        match other_branch {
            Some(other) => {
                branch.relation == Relation::Promoted && other.relation != Relation::Promoted
            }
            None => branch.relation == Relation::Promoted || !self.is_fork(&branch),
        }
    }

    /// The time of the latest promotion by which another cluster has replaced that of `earlier`.
    pub(super) fn promoted_over(&self, later: Timeline, earlier: Timeline) -> Option<Timestamp> {
        let promotion =
            self.links_before(later).find(|link| link.relation == Relation::Promoted)?;
        (later.cluster != earlier.cluster && self.replaces(later, earlier))
            .then_some(promotion.time)
    }

    /// For a primary that had returned without its data, the time at which its successor took over.
    /// `None` if that primary has continued, so that the successor may be only a copy for a test.
    pub(super) fn abandoned_at(&self, timeline: Timeline) -> Option<Timestamp> {
        let link = self.link(timeline)?;
        let was_emptied = link.relation == Relation::SameCluster && link.course == Course::Forks;
        (was_emptied && !self.goes_beyond(timeline, link.time)).then_some(link.time)
    }

    fn goes_beyond(&self, timeline: Timeline, time: Timestamp) -> bool {
        let mut log = self.segments_of_group(timeline);
        log.any(|segment| segment.content.time > time)
    }

    pub(super) fn has_promoted_successor(&self, predecessor: Timeline) -> bool {
        let members = self.members_of(predecessor);
        let mut links =
            self.timelines().into_iter().flat_map(|timeline| self.links_before(timeline));
        links.any(|link| members.contains(&link.predecessor) && link.relation == Relation::Promoted)
    }

    /// A replaced primary may be archived again before an operator chooses it. This link keeps its
    /// branch from losing against the earlier promotion. `opened` is its `open` key's revision.
    pub(super) fn link_of_chosen_primary(&self, own: Timeline, opened: Revision) -> Option<Note> {
        let lineage = self.lineage(own).into_iter();
        let mut of_cluster = lineage.take_while(|group| group.cluster == own.cluster);
        of_cluster.find_map(|timeline| {
            let link = self.link(timeline)?;
            let members = self.members_of(timeline).into_iter();
            let bases = members.flat_map(|member| self.bases_of(member));
            let start = bases.map(|base| base.content.revision).min()?;
            let is_outdated = opened > start
                && link.relation != Relation::Promoted
                && self.has_promoted_successor(link.predecessor);
            let origin = Origin::Follows(Link { relation: Relation::Promoted, ..link });
            is_outdated.then_some(Note::Link { timeline, origin })
        })
    }

    /// A primary that has lost its data may be archived again before its standby is promoted, or
    /// its data is restored. These links make such timelines forks, which lose against that
    /// successor and never expire.
    pub(super) fn links_of_returned_primary(&self, successor: Timeline, link: Link) -> Vec<Note> {
        let times = |group| self.segments_of_group(group).map(|segment| segment.content.time);
        let Some(lost_at) = times(link.predecessor).max() else {
            return Vec::new();
        };
        let history = self.lineage(link.predecessor);
        let groups = self.bases.iter().map(|base| self.group_of(base.timeline));
        let returned = groups.unique().filter(|group| {
            let is_other_cluster = group.cluster != successor.cluster;
            let is_superseded = match link.relation {
                Relation::Promoted => is_other_cluster,
                // Until it is examined, a timeline may be another watch of the restored cluster.
                Relation::Restored => {
                    is_other_cluster
                        || self.origin(*group) == Some(Origin::Unrelated)
                            && !self.are_joined(*group, successor)
                }
                Relation::SameCluster => false,
            };
            is_superseded
                && group.cluster == link.predecessor.cluster
                && !history.contains(group)
                && self.link(*group).is_none()
                && times(*group).min().is_some_and(|start| lost_at < start && start <= link.time)
        });
        let origin = Origin::Follows(Link {
            relation: Relation::SameCluster,
            course: Course::Forks,
            ..link
        });
        returned.map(|timeline| Note::Link { timeline, origin }).collect()
    }

    /// The last range of each history. There are several if the archive has unrelated clusters, or
    /// a cluster and its copy.
    pub fn ends<'r, 'a>(&self, ranges: &'r [Range<'a>]) -> Vec<&'r Range<'a>> {
        let groups = ranges.chunk_by(|one, next| self.are_joined(one.timeline(), next.timeline()));
        let last_ranges: Vec<&Range<'_>> =
            groups.filter_map(|group| latest_of(group.iter()).first().copied()).collect();
        let is_replaced = |earlier: &Range<'_>| {
            last_ranges.iter().any(|later| {
                // Version 0.3.0 wrote no links, so only the clock orders its timelines.
                let is_unexamined = self.origin(later.timeline()).is_none()
                    && self.origin(earlier.timeline()).is_none();
                self.replaces(later.timeline(), earlier.timeline())
                    || is_unexamined && earlier.until < later.from()
            })
        };
        last_ranges.iter().copied().filter(|range| !is_replaced(range)).collect()
    }

    /// The last timeline of each history, among the ranges that had begun by `time`.
    pub(super) fn ends_at(&self, time: Timestamp) -> Vec<Timeline> {
        let mut ranges = self.usable_ranges();
        ranges.retain(|range| range.start_time() <= time);
        self.ends(&ranges).into_iter().map(Range::timeline).collect()
    }

    /// A timeline of the newest group in the lineage that had begun by `time`.
    pub(super) fn ancestor_at(&self, of: Timeline, time: Timestamp) -> Option<Timeline> {
        let mut begun = self.ranges();
        // If the clock was set back, a range also has times before its start.
        begun.retain(|range| range.from() <= time || !range.moments(time).is_empty());
        let mut ancestry = self.ancestry(of).into_iter();
        ancestry.find(|timeline| begun.iter().any(|range| range.timeline() == *timeline))
    }

    /// True if a watch that has ended must no longer get its first base, which was taken at `time`.
    ///
    /// Another cluster's later base does not have the watch's writes, so it counts only if the
    /// watch has no timeline to join. The watch would then be linked as the latest promotion.
    pub(super) fn has_superseded(&self, watch: Timeline, time: Timestamp) -> bool {
        let can_join = self.ends_at(time).iter().any(|end| end.cluster == watch.cluster);
        let mut later = self.bases.iter().filter(|base| base.content.time > time);
        later.any(|base| base.timeline.cluster == watch.cluster || !can_join)
    }

    /// The segments that follow the end of a history, and that no base leads to.
    pub(super) fn stranded(&self, end: &Range<'_>) -> Vec<&Object<Run>> {
        let own = self.segments_of(end.timeline());
        let mut stranded: Vec<_> = own.filter(|segment| segment.content.last > end.last).collect();
        let ranges = self.ranges();
        for joined in self.members_of(end.timeline()) {
            if joined == end.timeline() {
                continue;
            }
            let range = ranges.iter().rfind(|range| range.timeline() == joined);
            stranded.extend(self.segments_of(joined).filter(|segment| {
                range.is_none_or(|range| segment.content.last > range.last)
                    && is_after_end(segment, range, end)
            }));
        }
        let ancestry = self.ancestry(end.timeline());
        let link_times = self.links_before(end.timeline()).map(|link| link.time);
        let known_until = link_times.fold(end.until, Timestamp::max);
        for timeline in self.timelines() {
            if self.has_base(timeline) || ancestry.contains(&timeline) {
                continue;
            }
            if self.accompanies(timeline, end) {
                continue;
            }
            let is_successor = self.replaces(timeline, end.timeline());
            let is_of_other_history = ranges.iter().any(|range| {
                !ancestry.contains(&range.timeline())
                    && range.until > known_until
                    && self.accompanies(timeline, range)
            });
            if is_of_other_history && !is_successor {
                continue;
            }
            let log = self.segments_of(timeline);
            stranded
                .extend(log.filter(|segment| is_successor || segment.content.time > known_until));
        }
        stranded
    }

    /// True if a timeline without a base was recorded beside the end, by the other feed. Their last
    /// segments then differ only by the delay of an upload.
    fn accompanies(&self, timeline: Timeline, end: &Range<'_>) -> bool {
        let times = self.segments_of(timeline).map(|segment| segment.content.time);
        timeline.cluster == end.timeline().cluster
            && (timeline.is_watch() || end.timeline().is_watch())
            && times.minmax().into_option().is_some_and(|(first, last)| {
                first.minus(SEGMENT_STEP_MAX) <= end.until
                    && last.since(end.until) <= SEGMENT_STEP_MAX
                    && (first <= end.until || end.timeline().is_watch())
            })
    }

    /// The time since which the history of `last` has no gap. Only a watch continues another
    /// timeline without one, or is continued in that way.
    pub(super) fn gapless_since(&self, ranges: &[Range<'_>], last: &Range<'_>) -> Timestamp {
        let ancestry = self.ancestry(last.timeline());
        let mut timeline = last.timeline();
        let mut since = last.from();
        while let Some(earlier) = ranges.iter().find(|range| {
            let other = range.timeline();
            other != timeline
                && ancestry.contains(&other)
                && (other.is_watch() || timeline.is_watch())
                && range.from() < since
                && since <= range.until
        }) {
            timeline = earlier.timeline();
            since = earlier.from();
        }
        since
    }

    /// The ranges of one cluster do not hide the gaps of another.
    pub fn gaps(&self) -> Vec<Gap> {
        let ranges = self.usable_ranges();
        let mut gaps = Vec::new();
        for (place, range) in ranges.iter().enumerate() {
            let ancestry = self.ancestry(range.timeline());
            let earlier = &ranges[..place];
            let until = range.start_time();
            let related = earlier.iter().rfind(|other| ancestry.contains(&other.timeline()));
            let previous = related.or(earlier.last()).and_then(|related| {
                let is_joined =
                    |other: &&Range<'_>| self.are_joined(other.timeline(), related.timeline());
                let last_of_each = last_of_each_timeline(earlier.iter().filter(is_joined));
                last_of_each.into_iter().max_by_key(|other| other.until)
            });
            let previous = previous.filter(|previous| {
                previous.until < until || previous.timeline() == range.timeline()
            });
            gaps.extend(
                previous.map(|previous| Gap { from: start_of_gap(previous, until), until }),
            );
        }
        for end in self.ends(&ranges) {
            let times = self.stranded(end).into_iter().map(|segment| segment.content.time);
            gaps.extend(times.max().map(|until| Gap { from: end.until, until }));
        }
        gaps
    }
}

/// True if a segment of a joined timeline is too late to have been recorded beside `end`. A log
/// also has entries without a revision, during which a watch is idle, unless the log has taken
/// over. `before` is the last range of the segment's timeline.
fn is_after_end(segment: &Object<Run>, before: Option<&Range<'_>>, end: &Range<'_>) -> bool {
    let Run { after, last, time, .. } = segment.content;
    let is_watch = segment.timeline.is_watch();
    if is_watch && last.0 <= end.certain_revision().0.unsigned_abs() {
        return false;
    }
    let has_taken_over = before
        .zip(end.segments.first())
        .is_some_and(|(range, first)| range.last_base().content.time > first.content.time);
    let lead_max = if last > after && (is_watch || has_taken_over) {
        UPLOAD_DELAY_MAX
    } else {
        SEGMENT_STEP_MAX
    };
    time.since(end.until) > lead_max
}

fn last_of_each_timeline<'r, 'a>(
    ranges: impl DoubleEndedIterator<Item = &'r Range<'a>>,
) -> Vec<&'r Range<'a>> {
    ranges.rev().unique_by(|range| range.timeline()).collect()
}

/// The ranges that may have a group's latest state, the most likely one first. Names do not show
/// the last revision of a log, and the clock may have been wrong, so it only orders them.
pub(super) fn latest_of<'r, 'a>(
    group: impl DoubleEndedIterator<Item = &'r Range<'a>>,
) -> Vec<&'r Range<'a>> {
    let mut ranges = last_of_each_timeline(group);
    let reached = ranges.iter().map(|range| range.certain_revision()).max();
    ranges.retain(|range| Some(range.revision_bound()) >= reached);
    ranges.sort_by_key(|range| Reverse(range.until));
    ranges
}

/// An idle primary's last segments are sorted by time, so one from a fast clock may end the range.
fn start_of_gap(before: &Range<'_>, end_of_gap: Timestamp) -> Timestamp {
    let idle =
        before.segments.iter().rev().take_while(|segment| segment.content.last == before.last);
    let mut times = [before.until].into_iter().chain(idle.map(|segment| segment.content.time));
    times.find(|time| *time <= end_of_gap).unwrap_or(before.until)
}
