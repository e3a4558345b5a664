//! Follows the selected keys through the log. IO.

use std::time::Duration;

use bytes::Bytes;

use super::deletion_mark::{DeletionMark, namespace_of};
use super::key_changes::{KeyChange, KeyChanges, KeyVersions, RequestKind, Resumption, Vanished};
use super::past_state::PastState;
use super::read_order::{Stretch, take_next};
use super::reader::{Reader, Replayed};
use super::replay::{Reached, Replay, Step, Until};
use super::selection::Selection;
use super::watched_times::WatchedTimes;
use crate::archive::note::Relation;
use crate::archive::object::Timeline;
use crate::archive::range::Range;
use crate::archive::target::Target;
use crate::archive::time::Timestamp;
use crate::etcd::ids::Revision;
use crate::etcd::pb::etcdpb::request_op::Request;
use crate::etcd::revision_range::RevisionRange;
use crate::exit::{Cause, Fatal};
use crate::pipeline::entry::Op;
use crate::text::{Message, message};

/// An accident may have begun this long before the time that is asked for.
const LOOK_BACK: Duration = Duration::from_secs(600);

/// Receives the changes, oldest first.
pub trait Observer {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal>;

    /// A client has tried to delete a key that is absent, or not selected.
    fn observe_futile_deletion(&mut self, _key: &Bytes) {}

    fn resume(&mut self, resumption: &Resumption<'_>);
}

/// Reads from a base before `since`. Returns the problems, each of which hides the changes
/// up to the next base.
pub async fn history(
    reader: &Reader,
    selection: &Selection,
    since: Timestamp,
    observer: &mut dyn Observer,
) -> Result<Vec<Message>, Fatal> {
    let mut walk = Walk::new(reader, selection, observer);
    let ranges = reader.catalog.required_ranges()?;
    let recent = ranges.iter().filter(|range| range.until >= since);
    let stretches = recent.flat_map(|range| {
        let first = range
            .bases
            .iter()
            .rposition(|base| base.content.time < since.minus(LOOK_BACK));
        Stretch::all_of(range).skip(first.unwrap_or(0))
    });
    walk.read_all(stretches.collect()).await;
    walk.problems.dedup();
    Ok(walk.problems)
}

pub struct Aftermath {
    /// Has every value that a key had during the revisions, or just before them.
    pub past: PastState,
    pub before: Reached,
    /// Each hides some of the changes after the revisions.
    pub problems: Vec<Message>,
    /// False if a watch or a gap may hide a request that has changed nothing.
    pub shows_all_requests: bool,
}

/// Reads the revisions, and all that followed them in the cluster and in its successors.
pub async fn aftermath(
    reader: &Reader,
    selection: &Selection,
    revisions: RevisionRange,
    observer: &mut dyn Observer,
) -> Result<Aftermath, Fatal> {
    let start = Target::Revision(Revision(revisions.first.0 - 1));
    let Replayed {
        mut replay,
        reached: before,
    } = reader.replay_to(start).await?;
    let catalog = reader.whole_catalog();
    let timeline = before.timeline;
    let ranges = catalog.ranges();
    let mut walk = Walk::new(reader, selection, observer);
    let followed = walk
        .follow_through(&mut replay, &ranges, revisions.last)
        .await;
    let reached = replay.past.state.position().revision;
    let later = ranges.iter().filter(|other| {
        catalog.are_joined(other.timeline(), timeline)
            || catalog.replaces(other.timeline(), timeline)
    });
    if reached < revisions.last {
        followed?;
        let next = later.clone().find(|range| {
            !range.bases.contains(&&replay.base)
                && (reached..revisions.last).contains(&range.first.content.revision)
        });
        return Err(interrupted(timeline, reached, next));
    }
    walk.failure = followed.err().map(|error| error.message);
    let is_watched = |range: &Range<'_>| range.timeline().is_watch() && range.until >= before.time;
    let has_watch = timeline.is_watch() || later.clone().any(is_watched);
    walk.read_all(later.flat_map(Stretch::all_of).collect())
        .await;
    for gap in catalog.gaps().iter().filter(|gap| gap.until > before.time) {
        walk.problems
            .push(format!("the archive has a gap from {} to {}", gap.from, gap.until).into());
    }
    Ok(Aftermath {
        past: replay.past,
        before,
        shows_all_requests: !has_watch && walk.problems.is_empty(),
        problems: walk.problems,
    })
}

fn interrupted(timeline: Timeline, reached: Revision, next: Option<&Range<'_>>) -> Fatal {
    let mut text = message![
        "the log of timeline {timeline} ends or is interrupted after revision {reached}",
        hint = "end the range there, and undo any later revisions with a second command"
    ];
    if let Some(next) = next {
        text = text.with_hint(format!(
            "start the later range at revision {}, and pass --timeline={} with it",
            next.first.content.revision.0 + 1,
            next.timeline()
        ));
    }
    let text = text.with_hint("with --changes, undo the later range first");
    Fatal::new(Cause::Failed, text).with_id("not-restorable")
}

struct Walk<'a> {
    reader: &'a Reader,
    selection: &'a Selection,
    observer: &'a mut dyn Observer,
    problems: Vec<Message>,
    /// Why the last stretch has ended early. It is no problem if another timeline continues there.
    failure: Option<Message>,
    end: Option<End>,
}

/// The last state that was observed.
struct End {
    keys: KeyVersions,
    timeline: Timeline,
    revision: Revision,
}

impl End {
    fn vanished_from(self, later: &KeyVersions) -> Option<Vanished> {
        let permanent = self.keys.iter().filter(|(_, version)| version.lease.0 == 0);
        let keys = permanent
            .filter(|(key, _)| !later.contains_key(*key))
            .count();
        (keys > 0).then_some(Vanished {
            keys,
            timeline: self.timeline,
            revision: self.revision,
        })
    }
}

impl<'a> Walk<'a> {
    fn new(reader: &'a Reader, selection: &'a Selection, observer: &'a mut dyn Observer) -> Self {
        Self {
            reader,
            selection,
            observer,
            problems: Vec::new(),
            failure: None,
            end: None,
        }
    }

    /// `stretches` is in the order of the ranges.
    async fn read_all(&mut self, stretches: Vec<Stretch<'_, '_>>) {
        let catalog = self.reader.whole_catalog();
        let groups = stretches
            .chunk_by(|one, next| catalog.are_joined(one.base.timeline, next.base.timeline));
        for group in groups {
            let mut unread = group.to_vec();
            let timeline = group[0].base.timeline;
            while let Some(stretch) = take_next(&mut unread, self.seen_of(timeline)) {
                if let Err(error) = self.read(stretch).await {
                    self.problems.extend(self.failure.replace(error.message));
                }
            }
        }
        self.problems.extend(self.failure.take());
    }

    /// The last observed revision, if it belongs to the timeline's group.
    fn seen_of(&self, timeline: Timeline) -> Option<Revision> {
        let end = self.end.as_ref()?;
        let is_joined = self
            .reader
            .whole_catalog()
            .are_joined(end.timeline, timeline);
        is_joined.then_some(end.revision)
    }

    /// Starting again at each base bounds the temporary file.
    async fn read(&mut self, stretch: Stretch<'_, '_>) -> Result<(), Fatal> {
        let catalog = self.reader.whole_catalog();
        let base = stretch.base;
        let mut replay = self.reader.start(catalog, base).await?;
        let seen = self.seen_of(base.timeline);
        if let Some(seen) = seen.filter(|seen| *seen >= base.content.revision) {
            replay
                .roll(&stretch.range.segments, Until::Revision(seen))
                .await?;
            if replay.past.state.position().revision < seen {
                return Ok(());
            }
            self.failure = None;
            let keys = replay.past.versions(self.selection)?;
            return self.follow(&mut replay, keys, stretch).await;
        }
        self.problems.extend(self.failure.take());
        let keys = replay.past.versions(self.selection)?;
        let end = self.end.take();
        let link = catalog
            .link(base.timeline)
            .filter(|_| end.is_some() && seen.is_none());
        self.observer.resume(&Resumption {
            keys: &keys,
            time: base.content.time,
            is_restored: link.is_some_and(|link| link.relation == Relation::Restored),
            vanished: end.and_then(|end| end.vanished_from(&keys)),
        });
        self.follow(&mut replay, keys, stretch).await
    }

    /// Rolls one state to `last` or further, so that it has the values of all those revisions.
    /// Where its timeline ends before, a watch of the same group may continue.
    async fn follow_through(
        &mut self,
        replay: &mut Replay,
        ranges: &[Range<'_>],
        last: Revision,
    ) -> Result<(), Fatal> {
        let catalog = self.reader.whole_catalog();
        let base = replay.base;
        let own = ranges.iter().filter(|range| range.bases.contains(&&base));
        let watches = ranges.iter().filter(|range| {
            range.timeline().is_watch() && catalog.are_joined(range.timeline(), base.timeline)
        });
        let mut followed = Ok(());
        for range in own.chain(watches) {
            let reached = replay.past.state.position().revision;
            if !range.bases.contains(&&base) {
                if reached >= last
                    || !(range.first.content.revision..range.revision_bound()).contains(&reached)
                {
                    continue;
                }
                replay.continue_with_watch();
            } else if self.end.is_some() {
                continue;
            }
            let stretch = Stretch {
                range,
                base: range.first,
                next: range
                    .bases
                    .iter()
                    .copied()
                    .find(|next| next.content.revision >= last),
            };
            let keys = replay.past.versions(self.selection)?;
            followed = self.follow(replay, keys, stretch).await;
        }
        followed
    }

    async fn follow(
        &mut self,
        replay: &mut Replay,
        mut keys: KeyVersions,
        stretch: Stretch<'_, '_>,
    ) -> Result<(), Fatal> {
        let Stretch { range, next, .. } = stretch;
        let until = next.map_or(Until::End, |next| Until::Index(next.content.index));
        let watched = WatchedTimes::beside(self.reader, &stretch).await;
        let visit = |mut step: Step<'_>| {
            watched.correct(&mut step);
            for key in step
                .entry
                .iter()
                .flat_map(|entry| keys_to_delete(&entry.op))
            {
                if !keys.contains_key(key) {
                    self.observer.observe_futile_deletion(key);
                }
            }
            let changes = changes_of(&step, range.timeline(), self.selection, &mut keys)?;
            changes.map_or(Ok(()), |changes| self.observer.observe(&changes))
        };
        let rolled = replay.roll_and_visit(&range.segments, until, visit).await;
        let revision = replay.past.state.position().revision;
        self.end = Some(End {
            keys,
            timeline: range.timeline(),
            revision,
        });
        Ok(rolled.map(drop)?)
    }
}

/// A change has only the deleted ranges, so `live` tracks the selected keys that exist.
fn changes_of(
    step: &Step<'_>,
    timeline: Timeline,
    selection: &Selection,
    live: &mut KeyVersions,
) -> Result<Option<KeyChanges>, Fatal> {
    let mut keys = Vec::new();
    for range in step.change.deletes.iter() {
        keys.extend(
            live.range::<[u8], _>(range.bounds())
                .map(|(key, before)| KeyChange {
                    key: key.clone(),
                    before: Some(*before),
                    after: None,
                }),
        );
    }
    for deleted in &keys {
        live.remove(&deleted.key);
    }
    for (key, row) in &step.change.puts {
        if selection.contains(key) {
            // The copy does not keep the segment's buffer alive.
            let key = Bytes::copy_from_slice(key);
            let mut after = step.past.version(&row.meta)?;
            if live.contains_key(&key) && is_in_marked_namespace(&key, step.past)? {
                after.mark = DeletionMark::Present;
            }
            let before = live.insert(key.clone(), after);
            keys.push(KeyChange {
                key,
                before,
                after: Some(after),
            });
        }
    }
    if keys.is_empty() {
        return Ok(None);
    }
    let user = step.entry.map(|entry| entry.header.username.clone());
    Ok(Some(KeyChanges {
        timeline,
        revision: step.past.state.position().revision,
        time: step.time,
        is_late: step.is_late,
        user: user.unwrap_or_default(),
        request: step.request,
        may_be_release: may_be_release(step),
        keys,
    }))
}

fn may_be_release(step: &Step<'_>) -> bool {
    let is_conditional = |request: &Op| matches!(request, Op::Txn(txn) if !txn.compare.is_empty());
    step.request == RequestKind::Keys
        && step.change.puts.is_empty()
        && step.change.deletes.iter().count() == 1
        && step.entry.is_none_or(|entry| is_conditional(&entry.op))
}

/// An update there is a part of the deletion: it marks an encrypted object, or fails a Job.
fn is_in_marked_namespace(key: &[u8], past: &PastState) -> Result<bool, Fatal> {
    let namespace = namespace_of(key).and_then(|namespace| past.state.key(&namespace));
    namespace.map_or(Ok(false), |namespace| {
        Ok(past.version(namespace)?.is_marked())
    })
}

/// The single keys that a request deletes if its conditions hold.
fn keys_to_delete(request: &Op) -> Vec<&Bytes> {
    let mut deletions = Vec::new();
    if let Op::DeleteRange(deletion) = request {
        deletions.push(deletion);
    } else if let Op::Txn(transaction) = request {
        for operation in &transaction.success {
            if let Some(Request::RequestDeleteRange(deletion)) = &operation.request {
                deletions.push(deletion);
            }
        }
    }
    deletions.retain(|deletion| deletion.range_end.is_empty());
    deletions
        .into_iter()
        .map(|deletion| &deletion.key)
        .collect()
}
