//! Groups the deleted keys into ranges of revisions, each of which may be one accident. Pure.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_kubernetes::{helm_release_of, is_namespace, is_volume};
use itertools::Itertools as _;

use super::activity::{PAUSE_MAX, Request};
use super::encrypted::PossibleMark;
use super::removal::Removal;
use super::routine::{Verdict, classify, is_soon_after};
use crate::key_path::{collection, directory_name, name};

/// This many deletions at a steady pace are the steps of one slow script.
const STEPS_MIN: usize = 4;
pub(super) const STEP_PAUSE_MAX: Duration = Duration::from_secs(300);
/// A visible mark is the start of a deletion, except that Helm marks its release just before.
pub(super) const MARKS_WITHIN: Duration = Duration::from_secs(1);

/// One verdict for each removal, which is `Unusual` within the revisions of a possible accident.
pub(super) fn final_verdicts(all: &[Removal]) -> Vec<Verdict> {
    let (groups, mut verdicts) = find_groups(all);
    exclude_groups(all, &groups, &mut verdicts);
    verdicts
}

pub(super) fn find_groups(all: &[Removal]) -> (Vec<Group<'_>>, Vec<Verdict>) {
    let mut verdicts = classify(all);
    let groups = group(all, &mut verdicts);
    (join_possible_marks(all, join_steps(all, &groups)), verdicts)
}

pub(super) fn exclude_groups(all: &[Removal], groups: &[Group<'_>], verdicts: &mut [Verdict]) {
    for group in groups {
        verdicts[group.whole_revisions(all)].fill(Verdict::Unusual);
    }
}

#[derive(Clone, Copy)]
pub(super) struct Group<'a> {
    pub(super) first: &'a Removal,
    pub(super) last: &'a Removal,
    /// The request of `first`, or an earlier one that may have marked an encrypted object.
    pub(super) start: &'a Request,
}

impl Group<'_> {
    /// The indexes of all removals in the group's revisions, routine or not.
    pub(super) fn whole_revisions(&self, all: &[Removal]) -> Range<usize> {
        let position = |removal: &Removal| (removal.stretch, removal.request.revision);
        let start = (self.first.stretch, self.start.revision);
        all.partition_point(|removal| position(removal) < start)
            ..all.partition_point(|removal| position(removal) <= position(self.last))
    }

    fn pause_before(&self, next: &Request) -> Duration {
        next.time.since(self.last.request.time)
    }

    pub(super) fn is_near(&self, update: &Request) -> bool {
        self.start.time.since(update.time) < MARKS_WITHIN && self.pause_before(update) < PAUSE_MAX
    }
}

/// Joins similar requests without a long pause. While a marked key exists, the keys in directories
/// of its name belong to its deletion too, and are not routine: they are a namespace's content. So
/// are the volumes, which follow their claims only once the pods have stopped.
fn group<'a>(all: &'a [Removal], verdicts: &mut [Verdict]) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    let mut marked: HashMap<&[u8], &Removal> = HashMap::new();
    let mut namespaces_end = Revision(0);
    let mut last_verdict = Verdict::Unusual;
    let mut last_removals: HashMap<&[u8], &Removal> = HashMap::new();
    for (removal, verdict) in all.iter().zip(verdicts) {
        let request = &*removal.request;
        let parent = directory_name(&removal.key).and_then(|name| marked.get(name));
        let exists = |marked: &&Removal| marked.ended.is_none_or(|end| end > request.revision);
        let is_content = parent.is_some_and(exists)
            || is_volume(&removal.key) && namespaces_end > request.revision;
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
            marked = HashMap::new();
            namespaces_end = Revision(0);
            groups.push(Group { first: removal, last: removal, start: request });
        }
        if removal.began_with_mark() && !is_content {
            marked.insert(name(&removal.key), removal);
            if is_namespace(&removal.key) {
                namespaces_end = namespaces_end.max(removal.ended.unwrap_or(Revision(i64::MAX)));
            }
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
