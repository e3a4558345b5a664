//! Groups the deleted keys into ranges of revisions, each of which may be one accident. Pure.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::{helm_release_of, is_namespace, is_volume};
use itertools::Itertools as _;

use super::activity::{Activity, PAUSE_MAX, Request};
use super::encrypted::{EncryptedUpdates, PossibleMark};
use super::removals::{Removal, Removals, Replacement};
use super::routine::{Verdict, classify, is_soon_after};
use crate::key_path::{collection, directory_name, name};

/// This many deletions at a steady pace are the steps of one slow script.
const STEPS_MIN: usize = 4;
const STEP_PAUSE_MAX: Duration = Duration::from_secs(300);
/// A visible mark is the start of a deletion, except that Helm marks its release just before.
const MARKS_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub activity: Activity,
    /// The keys without a lease that were created again with other values.
    pub replaced: Vec<Bytes>,
    /// Such keys that have changed once more. They are not in `replaced`.
    pub changed_again: Vec<Bytes>,
    /// The updates of encrypted objects that still exist, which may have been marks.
    pub possibly_marked: Vec<Activity>,
    /// The missing keys within the revisions that look like routine deletions.
    pub routine_inside: Option<Activity>,
    /// An encrypted object's update before the range, which may have been a mark too.
    pub earlier_start: Option<Revision>,
    /// Every request had a condition, as is usual when an application deletes its own keys.
    pub may_be_deliberate: bool,
    /// When the last of its marked keys disappeared. `None` while one of them exists.
    pub ended: Option<Revision>,
}

impl Deletion {
    /// True if further keys may have been deleted after the archive's end, which is at `end`.
    pub fn may_continue_after(&self, end: Timestamp, is_archive_behind: bool) -> bool {
        self.ended.is_none() || is_archive_behind && end.since(self.activity.until) < STEP_PAUSE_MAX
    }

    pub fn has_other_values(&self) -> bool {
        !self.replaced.is_empty() || !self.changed_again.is_empty()
    }
}

/// Every removal is counted in exactly one of the fields.
#[derive(Debug, Default)]
pub struct Deletions {
    /// Oldest first.
    pub unusual: Vec<Deletion>,
    /// One for each user and collection.
    pub routine: Vec<Activity>,
    pub backlogs: Vec<Activity>,
}

impl Deletions {
    /// A deletion that was in progress at `since` is included from its start.
    pub fn of(removals: &Removals, since: Timestamp) -> Self {
        let all = &removals.all[..];
        let mut verdicts = classify(all);
        let groups = group(all, &mut verdicts);
        let groups = join_possible_marks(all, join_steps(all, &groups));
        let recent = groups.iter().filter(|group| group.last.request.time >= since);
        let unusual = recent.filter_map(|group| group.describe(removals, &verdicts)).collect();
        for group in &groups {
            verdicts[group.whole_revisions(all)].fill(Verdict::Unusual);
        }
        let summaries = |wanted: Verdict| {
            let mut series = BTreeMap::<_, Vec<_>>::new();
            for (removal, verdict) in all.iter().zip(&verdicts) {
                if *verdict == wanted && removal.request.time >= since {
                    let name = (removal.stretch, &removal.request.user, collection(&removal.key));
                    series.entry(name).or_default().push(removal);
                }
            }
            series.into_values().filter_map(summarise).collect()
        };
        Self {
            unusual,
            routine: summaries(Verdict::Routine),
            backlogs: summaries(Verdict::Backlog),
        }
    }
}

#[derive(Clone, Copy)]
struct Group<'a> {
    first: &'a Removal,
    last: &'a Removal,
    /// The request of `first`, or an earlier one that may have marked an encrypted object.
    start: &'a Request,
}

impl Group<'_> {
    /// The indexes of all removals in the group's revisions, routine or not.
    fn whole_revisions(&self, all: &[Removal]) -> Range<usize> {
        let position = |removal: &Removal| (removal.stretch, removal.request.revision);
        let start = (self.first.stretch, self.start.revision);
        all.partition_point(|removal| position(removal) < start)
            ..all.partition_point(|removal| position(removal) <= position(self.last))
    }

    fn pause_before(&self, next: &Request) -> Duration {
        next.time.since(self.last.request.time)
    }

    fn is_near(&self, update: &Request) -> bool {
        self.start.time.since(update.time) < MARKS_WITHIN && self.pause_before(update) < PAUSE_MAX
    }

    fn possibly_marked(&self, encrypted: &EncryptedUpdates) -> Vec<Activity> {
        let objects = encrypted.by_key.iter().filter_map(|(key, updates)| {
            let last = &updates.back().filter(|update| self.is_near(&update.request))?.request;
            let first = updates.iter().find(|update| self.is_near(&update.request))?;
            let mut activity = Activity::begin(&first.request, key);
            activity.extend(last, key);
            Some(activity)
        });
        objects.sorted_by_key(|object| object.revisions.first).collect()
    }

    fn describe(&self, history: &Removals, verdicts: &[Verdict]) -> Option<Deletion> {
        let all = &history.all;
        let indexes = self.whole_revisions(all);
        let removals = &all[indexes.clone()];
        let mut activity = summarise(removals)?;
        activity.revisions.first = self.start.revision;
        activity.timeline = self.start.timeline;
        let routine =
            indexes.filter(|index| verdicts[*index] != Verdict::Unusual && all[*index].is_missing);
        let earlier = removals.iter().filter_map(|removal| {
            let mut updates = removal.possible_marks.iter().map(|update| update.request.revision);
            updates.rfind(|update| *update < self.start.revision)
        });
        let keys_with = |replacement| {
            removals
                .iter()
                .filter(|removal| removal.replacement == Some(replacement))
                .map(|removal| removal.key.clone())
                .collect()
        };
        let is_unfinished =
            removals.iter().any(|removal| removal.is_missing && removal.ended.is_none());
        let ends = removals.iter().filter_map(|removal| removal.ended);
        let last_end = ends.fold(activity.revisions.last, Revision::max);
        Some(Deletion {
            ended: (!is_unfinished).then_some(last_end),
            activity,
            replaced: keys_with(Replacement::Created),
            changed_again: keys_with(Replacement::ChangedAgain),
            possibly_marked: self.possibly_marked(history.encrypted_updates(self.last.stretch)),
            // Kubernetes deletes every key under a condition, also by accident.
            may_be_deliberate: removals
                .iter()
                .all(|removal| removal.request.is_conditional && !removal.is_kubernetes),
            routine_inside: summarise(routine.map(|index| &all[index])),
            earlier_start: earlier.max().filter(|_| !self.first.began_with_mark()),
        })
    }
}

fn summarise<'a>(removals: impl IntoIterator<Item = &'a Removal>) -> Option<Activity> {
    removals.into_iter().map(Removal::activity).reduce(|mut summary, next| {
        summary.absorb(&next);
        summary
    })
}

/// Joins similar requests without a long pause. While a marked key exists, the keys in directories
/// of its name belong to its deletion too, and are not routine: they are a namespace's content. So
/// are the volumes, which follow their claims only once the pods have stopped.
fn group<'a>(all: &'a [Removal], verdicts: &mut [Verdict]) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    let mut marked: HashMap<&[u8], &Removal> = HashMap::new();
    let mut last_verdict = Verdict::Unusual;
    let mut last_removals: HashMap<&[u8], &Removal> = HashMap::new();
    for (removal, verdict) in all.iter().zip(verdicts) {
        let request = &*removal.request;
        let parent = directory_name(&removal.key).and_then(|name| marked.get(name));
        let exists = |marked: &&Removal| marked.ended.is_none_or(|end| end > request.revision);
        let mut namespaces = marked.values().filter(|marked| is_namespace(&marked.key));
        let is_content =
            parent.is_some_and(exists) || is_volume(&removal.key) && namespaces.any(exists);
        if is_content {
            *verdict = Verdict::Unusual;
        } else if matches!(verdict, Verdict::Routine | Verdict::Backlog) {
            continue;
        }
        let has_same_verdict = std::mem::replace(&mut last_verdict, *verdict) == *verdict;
        let previous = last_removals.insert(&removal.key, removal);
        let continues = |group: &&mut Group<'_>| {
            // The key was created again in between, so this is a second accident.
            let is_repeated =
                previous.is_some_and(|previous| previous.request.revision >= group.start.revision);
            let follows = group.last.request.is_like(request)
                && group.pause_before(request) < PAUSE_MAX
                && (has_same_verdict || is_soon_after(group.last, removal));
            // In a backlog the pauses are unknown, so only the keys can show a connection.
            let is_related =
                !request.is_late || collection(&group.last.key) == collection(&removal.key);
            let is_same_request = group.last.request.revision == request.revision;
            group.last.stretch == removal.stretch
                && (is_same_request || is_content || follows && is_related && !is_repeated)
        };
        if let Some(group) = groups.last_mut().filter(continues) {
            group.last = removal;
        } else {
            marked.clear();
            groups.push(Group { first: removal, last: removal, start: request });
        }
        if removal.began_with_mark() && !is_content {
            marked.insert(name(&removal.key), removal);
        }
    }
    groups
}

fn join_steps<'a>(all: &[Removal], groups: &[Group<'a>]) -> Vec<Group<'a>> {
    let is_missing = |group: &Group<'_>| {
        all[group.whole_revisions(all)].iter().any(|removal| removal.is_missing)
    };
    let mut joined = Vec::new();
    let mut rest = groups;
    while let Some(first) = rest.first() {
        let pace = rest.get(1).map(|next| first.pause_before(next.start)).unwrap_or_default();
        let steady = (pace * 2 / 3).max(PAUSE_MAX)..(pace * 3 / 2).min(STEP_PAUSE_MAX);
        let steps = rest.iter().tuple_windows().take_while(|(group, next)| {
            group.last.stretch == next.last.stretch
                && group.start.is_like(next.start)
                && steady.contains(&group.pause_before(next.start))
                && is_missing(group) == is_missing(next)
        });
        let steps = 1 + steps.count();
        let count = if steps >= STEPS_MIN { steps } else { 1 };
        joined.push(Group { last: rest[count - 1].last, ..*first });
        rest = &rest[count..];
    }
    joined
}

/// An encrypted object was probably marked by an update just before its group, or during the
/// previous one. The range must then start before that update.
fn join_possible_marks<'a>(all: &'a [Removal], groups: Vec<Group<'a>>) -> Vec<Group<'a>> {
    let mut joined: Vec<Group<'_>> = Vec::new();
    for mut group in groups {
        let removals = &all[group.whole_revisions(all)];
        let is_after_mark = |previous: &mut Group<'_>| {
            let mut updates = removals.iter().flat_map(|removal| {
                // The earlier updates of a release's record belong to its installation.
                let count = helm_release_of(&removal.key).map_or(usize::MAX, |_| 1);
                removal.possible_marks.iter().rev().take(count)
            });
            previous.last.stretch == group.last.stretch
                && previous.first.is_missing
                && updates.any(|update| {
                    update.request.revision < group.start.revision
                        && previous.is_near(&update.request)
                })
        };
        if let Some(previous) = joined.pop_if(is_after_mark) {
            group = Group { last: group.last, ..previous };
        }
        let visible = &group.first.request;
        let window = if group.first.began_with_mark() { MARKS_WITHIN } else { PAUSE_MAX };
        let previous = joined.last().filter(|previous| previous.last.stretch == group.last.stretch);
        for removal in removals {
            let mut updates = removal.possible_marks.iter().rev();
            let last = updates.find(|update| update.request.revision < visible.revision);
            let is_recent =
                |update: &PossibleMark| visible.time.since(update.request.time) < window;
            let Some(last) = last.filter(|last| {
                is_recent(last) || last.began_hook && !group.first.began_with_mark()
            }) else {
                continue;
            };
            let mark =
                &updates.take_while(|update| update.began_hook).last().unwrap_or(last).request;
            if mark.revision < group.start.revision
                && previous.is_none_or(|previous| previous.last.request.revision < mark.revision)
            {
                group.start = mark;
            }
        }
        joined.push(group);
    }
    joined
}
