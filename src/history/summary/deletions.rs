//! Describes each possible accident in a history, and sums up the other deletions. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::time::Timestamp;
use itertools::Itertools as _;

use super::activity::{Activity, PAUSE_MAX};
use super::encrypted::EncryptedUpdates;
use super::groups::{Group, MARKS_WITHIN, STEP_PAUSE_MAX, exclude_groups, find_groups};
use super::removal::{Removal, Replacement};
use super::removals::Removals;
use super::routine::Verdict;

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
        let (groups, mut verdicts) = find_groups(all);
        let recent = groups.iter().filter(|group| group.last.request.time >= since);
        let unusual = recent.filter_map(|group| group.describe(removals, &verdicts)).collect();
        exclude_groups(all, &groups, &mut verdicts);
        let mut summaries = removals.folded.clone();
        for (removal, verdict) in all.iter().zip(verdicts) {
            summaries.add(removal, verdict, since);
        }
        Self {
            unusual,
            routine: summaries.with(Verdict::Routine).cloned().collect(),
            backlogs: summaries.with(Verdict::Backlog).cloned().collect(),
        }
    }
}

impl Group<'_> {
    fn possibly_marked(&self, encrypted: &EncryptedUpdates) -> Vec<Activity> {
        let objects = encrypted.last_updated_since(self.start.time.minus(MARKS_WITHIN));
        let objects =
            objects.take_while(|(time, _)| time.since(self.last.request.time) < PAUSE_MAX);
        let objects = objects.filter_map(|(_, key)| {
            let updates = encrypted.by_key.get(key)?;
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
        let mut activity = Activity::sum(removals.iter().map(Removal::activity))?;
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
            routine_inside: Activity::sum(routine.map(|index| all[index].activity())),
            earlier_start: earlier.max().filter(|_| !self.first.began_with_mark()),
        })
    }
}
