//! Follows the selected keys through the log. IO.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_kubernetes::Category;
use itertools::Itertools as _;

use super::key_changes::{KeyChange, KeyChanges, KeyVersions, RequestKind, Resumption, Vanished};
use super::past_state::PastState;
use super::read_order::{Stretch, take_next};
use super::reader::{Reader, Replayed};
use super::replay::{Reached, Replay, Step, Until};
use super::selection::Selection;
use super::step_changes::{changes_of, keys_to_delete, unselected_deletions_of};
use super::watched_times::WatchedTimes;
use crate::catalog::Catalog;
use crate::note::Relation;
use crate::object::{Base, Object, Timeline};
use crate::range::Range;
use crate::restore_point::Target;

/// An accident may have begun this long before the time that is asked for.
pub const LOOK_BACK: Duration = Duration::from_secs(600);

/// Receives the changes, oldest first.
pub trait Observer {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal>;

    /// Takes the place of `observe` where `past` has the values before and after the changes.
    fn observe_with_values(
        &mut self,
        changes: &KeyChanges,
        _past: &PastState,
    ) -> Result<(), Fatal> {
        self.observe(changes)
    }

    /// Keys outside of the selection were deleted or marked. Only [`history`] reports these.
    fn observe_unselected_deletions(&mut self, _changes: &KeyChanges) {}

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
    walk.reports_unselected = !selection.is_everything();
    let mut ranges = reader.catalog.required_ranges()?;
    // The keys of an emptied cluster would seem to disappear with the restore of its data.
    let is_abandoned = |range: &Range<'_>| reader.catalog.abandoned_at(range.timeline()).is_some();
    if !ranges.iter().all(is_abandoned) {
        let omitted = ranges.extract_if(.., |range| is_abandoned(range));
        let recent = omitted.filter(|range| range.until >= since);
        for timeline in recent.map(|range| range.timeline()).unique() {
            tracing::warn!(
                "NOTE: timeline {timeline} is omitted, because that cluster had lost its data and \
                 was replaced. To list its changes, pass --timeline={timeline}"
            );
        }
    }
    // Only the state before a gap shows which keys have disappeared in it.
    let gaps = reader.catalog.gaps().into_iter();
    let since =
        gaps.filter(|gap| gap.until >= since).map(|gap| gap.from).fold(since, Timestamp::min);
    let recent = ranges.iter().filter(|range| range.until >= since);
    let stretches = recent.flat_map(|range| {
        let first = range.bases.iter().rposition(|base| base.content.time < since.minus(LOOK_BACK));
        Stretch::all_of(range).skip(first.unwrap_or(0))
    });
    walk.read_all(stretches.collect(), None).await;
    walk.problems.dedup();
    Ok(walk.problems)
}

pub struct Aftermath {
    /// Has only the values that the selected keys had during the revisions, or just before them.
    pub past: PastState,
    /// Has the worst standing of the bases that the values are from.
    pub before: Reached,
    /// The selected keys of the category `History` just before the revisions.
    pub history_objects: KeyVersions,
    /// Each hides some of the changes after the revisions.
    pub problems: Vec<Message>,
    /// False if a watch or a gap may hide a request that has changed nothing.
    pub shows_all_requests: bool,
}

/// Reads the revisions after `start` up to `last`, and all that followed them in the cluster and in
/// its successors. An interruption of the log within those revisions is observed as one change.
///
/// `live` is the timeline of the running cluster. If it is no successor, as after the restore of an
/// ordinary snapshot, it is read last.
pub async fn aftermath(
    reader: &Reader,
    selection: &Selection,
    start: Target,
    last: Revision,
    live: Option<Timeline>,
    observer: &mut dyn Observer,
) -> Result<Aftermath, Fatal> {
    let Replayed { mut replay, reached: before } = reader.replay_to(start).await?;
    let catalog = reader.whole_catalog();
    let timeline = before.timeline;
    let ranges = catalog.ranges();
    let mut walk = Walk::new(reader, selection, observer);
    replay.past.pin_values(selection, last);
    let keys = replay.past.versions(selection)?;
    let history_objects = history_objects(&keys);
    let followed = walk.follow_through(&mut replay, keys, &ranges, last).await;
    replay.past.keep_only_pinned_values()?;
    walk.failure = followed.as_ref().err().map(|error| error.message.clone());
    let mut span = Span {
        last,
        timeline,
        reached: replay.past.state.position().revision,
        past: replay.past,
        later_bases: Vec::new(),
        resumed_at: None,
        obstacle: None,
    };
    let later = ranges.iter().filter(|other| succeeds(catalog, other.timeline(), timeline));
    let is_watched = |range: &Range<'_>| range.timeline().is_watch() && range.until >= before.time;
    let has_watch = timeline.is_watch() || later.clone().any(is_watched);
    walk.read_all(later.flat_map(Stretch::all_of).collect(), Some(&mut span)).await;
    if span.reached < last {
        followed?;
        return Err(span.interruption(walk.problems.first()));
    }
    if let Some(live) = live.filter(|live| !succeeds(catalog, *live, timeline)) {
        walk.problems.push(message![
            "the cluster's timeline {live} is not known to continue timeline {timeline}"
        ]);
        let shared = catalog.ancestry(timeline);
        let mut unread = catalog.ancestry(live);
        unread.retain(|own| !shared.contains(own) && !succeeds(catalog, *own, timeline));
        let own = ranges.iter().filter(|range| unread.contains(&range.timeline()));
        walk.read_all(own.flat_map(Stretch::all_of).collect(), None).await;
    }
    let since = span.resumed_at.unwrap_or(before.time);
    for gap in catalog.gaps().iter().filter(|gap| gap.until > since) {
        walk.problems
            .push(format!("the archive has a gap from {} to {}", gap.from, gap.until).into());
    }
    let standings = catalog.standings();
    let later_standings = span.later_bases.iter().map(|base| standings[base]);
    Ok(Aftermath {
        past: span.past,
        before: Reached { standing: later_standings.fold(before.standing, Ord::max), ..before },
        history_objects,
        shows_all_requests: !has_watch && !walk.has_resumed && walk.problems.is_empty(),
        problems: walk.problems,
    })
}

/// The garbage collector deletes these keys after their owner, and so perhaps after the revisions.
pub(super) fn history_objects(keys: &KeyVersions) -> KeyVersions {
    let objects = keys.iter().filter(|(_, version)| version.category == Category::History);
    objects.map(|(key, version)| (key.clone(), *version)).collect()
}

/// True if `later` records the same history as `earlier`, or the cluster that has taken over.
fn succeeds(catalog: &Catalog, later: Timeline, earlier: Timeline) -> bool {
    catalog.are_joined(later, earlier) || catalog.replaces(later, earlier)
}

/// The progress through the revisions whose values must stay readable.
struct Span {
    last: Revision,
    timeline: Timeline,
    reached: Revision,
    /// The first state, which receives the pinned values of the later ones.
    past: PastState,
    /// The bases of those later states.
    later_bases: Vec<Object<Base>>,
    /// The end of the last interruption within the revisions.
    resumed_at: Option<Timestamp>,
    /// The base after an interruption that the revisions cannot include.
    obstacle: Option<Object<Base>>,
}

impl Span {
    fn extend(&mut self, replay: &Replay) -> Result<(), Fatal> {
        self.past.copy_pinned_values(&replay.past)?;
        self.later_bases.push(replay.base);
        self.timeline = replay.base.timeline;
        self.reached = replay.past.state.position().revision;
        Ok(())
    }

    fn interruption(&self, problem: Option<&Message>) -> Fatal {
        let Self { timeline, reached, .. } = self;
        let why = problem.map(|problem| format!(": {}", problem.cause())).unwrap_or_default();
        let text = message![
            "the log of timeline {timeline} ends or is interrupted after revision {reached}{why}",
            hint = "end the range there"
        ];
        let text = match self.obstacle {
            Some(next) if next.content.revision > self.last => text.with_hint(format!(
                "or end it at revision {}, to include the whole interruption",
                next.content.revision
            )),
            Some(next) => text
                .with_hint(format!(
                    "start a second range at revision {}, and pass --timeline={} with it",
                    next.content.revision.0 + 1,
                    next.timeline
                ))
                .with_hint("with --changes, undo the later range first"),
            None => text,
        };
        Fatal::new(Cause::Failed, text).with_id("not-restorable")
    }
}

struct Walk<'a> {
    reader: &'a Reader,
    selection: &'a Selection,
    observer: &'a mut dyn Observer,
    problems: Vec<Message>,
    /// Why the last stretch has ended early. It is no problem if another timeline continues there.
    failure: Option<Message>,
    end: Option<End>,
    has_resumed: bool,
    reports_unselected: bool,
}

/// The last state that was observed.
struct End {
    keys: KeyVersions,
    timeline: Timeline,
    revision: Revision,
    index: RaftIndex,
}

impl End {
    /// True if one range of revisions can reach from this state to the base.
    fn leads_to(&self, base: &Object<Base>, catalog: &Catalog) -> bool {
        base.content.revision >= self.revision && succeeds(catalog, base.timeline, self.timeline)
    }

    fn vanished_from(
        &self,
        later: &KeyVersions,
        base: &Object<Base>,
        catalog: &Catalog,
    ) -> Option<Vanished> {
        let permanent = self.keys.iter().filter(|(_, version)| version.lease.0 == 0);
        let keys = permanent.filter(|(key, _)| !later.contains_key(*key)).count();
        let first = Revision(self.revision.0 + 1);
        let last = base.content.revision;
        (keys > 0).then(|| Vanished {
            keys,
            timeline: self.timeline,
            revision: self.revision,
            revisions: (first <= last && self.leads_to(base, catalog))
                .then_some(RevisionRange { first, last }),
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
            has_resumed: false,
            reports_unselected: false,
        }
    }

    /// `stretches` is in the order of the ranges.
    async fn read_all(&mut self, stretches: Vec<Stretch<'_, '_>>, mut span: Option<&mut Span>) {
        let catalog = self.reader.whole_catalog();
        let groups = stretches
            .chunk_by(|one, next| catalog.are_joined(one.base.timeline, next.base.timeline));
        'groups: for group in groups {
            let mut unread = group.to_vec();
            if let Some(end) = &self.end {
                unread.retain(|stretch| !stretch.ends_by(end.timeline, end.index));
            }
            let timeline = group[0].base.timeline;
            while let Some(stretch) = take_next(&mut unread, self.seen_of(timeline)) {
                let mut open = span.as_deref_mut().filter(|span| span.reached < span.last);
                if let Some((span, end)) = open.as_deref_mut().zip(self.end.as_ref()) {
                    let first = stretch.first_revision();
                    let is_reachable =
                        self.seen_of(timeline).is_some() || end.leads_to(stretch.base, catalog);
                    if !is_reachable || first > span.last {
                        span.obstacle = Some(*stretch.base);
                        break 'groups;
                    }
                }
                if let Err(error) = self.read(stretch, open).await {
                    self.problems.extend(self.failure.replace(error.message));
                }
            }
        }
        self.problems.extend(self.failure.take());
    }

    /// The last observed revision, if it belongs to the timeline's group.
    fn seen_of(&self, timeline: Timeline) -> Option<Revision> {
        let end = self.end.as_ref()?;
        let is_joined = self.reader.whole_catalog().are_joined(end.timeline, timeline);
        is_joined.then_some(end.revision)
    }

    /// Starts again at the stretch's base, so that an earlier failure does not hide its changes.
    async fn read(
        &mut self,
        stretch: Stretch<'_, '_>,
        mut span: Option<&mut Span>,
    ) -> Result<(), Fatal> {
        let base = stretch.base;
        let mut replay = self.reader.start(self.reader.whole_catalog(), base).await?;
        let seen = self.seen_of(base.timeline).filter(|seen| *seen >= base.content.revision);
        if let Some(seen) = seen {
            replay.roll(&stretch.range.segments, Until::Revision(seen)).await?;
            if replay.past.state.position().revision < seen {
                return Ok(());
            }
            self.failure = None;
        }
        if let Some(span) = &span {
            replay.past.pin_values(self.selection, span.last);
        }
        let keys = replay.past.versions(self.selection)?;
        if seen.is_none() {
            self.problems.extend(self.failure.take());
            self.has_resumed = true;
            if let Some(span) = &mut span {
                span.resumed_at = Some(base.content.time);
                self.observe_interruption(base, &keys)?;
            } else {
                self.resume(base, &keys);
            }
        }
        let followed = self.follow(&mut replay, keys, stretch).await;
        if let Some(span) = span {
            span.extend(&replay)?;
        }
        followed
    }

    /// Attributes to the base's revision whatever has changed since the last observed state.
    fn observe_interruption(
        &mut self,
        base: &Object<Base>,
        keys: &KeyVersions,
    ) -> Result<(), Fatal> {
        let Some(end) = self.end.take() else {
            return Ok(());
        };
        let revision = base.content.revision;
        let keys = KeyChange::between(&end.keys, keys);
        if keys.is_empty() {
            return Ok(());
        }
        tracing::warn!(
            "WARNING: the archive has no values between revisions {} and {revision}, so a key that \
             was deleted there gets its last archived value",
            end.revision
        );
        self.observer.observe(&KeyChanges {
            timeline: base.timeline,
            revision,
            time: base.content.time,
            is_late: true,
            user: String::new(),
            request: RequestKind::Keys,
            may_be_release: false,
            may_be_conditional: false,
            keys,
        })
    }

    fn resume(&mut self, base: &Object<Base>, keys: &KeyVersions) {
        let catalog = self.reader.whole_catalog();
        let is_other_group = self.seen_of(base.timeline).is_none();
        let link = catalog.link(base.timeline).filter(|_| is_other_group);
        let relation = link.map(|link| link.relation);
        let end = self.end.take();
        let end = end.as_ref();
        // The restore of an ordinary snapshot leaves no link.
        let rolled_back = end
            .filter(|_| is_other_group && relation != Some(Relation::SameCluster))
            .map(|end| KeyChange::between(&end.keys, keys));
        let vanished = end.and_then(|end| end.vanished_from(keys, base, catalog));
        self.observer.resume(&Resumption {
            keys,
            time: base.content.time,
            rolled_back: &rolled_back.unwrap_or_default(),
            is_continuous: relation == Some(Relation::Promoted)
                && vanished.is_none()
                && end.is_some_and(|end| end.leads_to(base, catalog)),
            vanished,
        });
    }

    /// Rolls one state past `last`, or to the end of its range, without loading another base.
    async fn follow_through(
        &mut self,
        replay: &mut Replay,
        keys: KeyVersions,
        ranges: &[Range<'_>],
        last: Revision,
    ) -> Result<(), Fatal> {
        let base = replay.base;
        let Some(range) = ranges.iter().find(|range| range.bases.contains(&&base)) else {
            return Ok(());
        };
        let mut bases = range.bases.iter().copied();
        let stretch = Stretch {
            range,
            base: range.first,
            next: bases.find(|next| next.content.revision > last),
        };
        self.follow(replay, keys, stretch).await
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
        replay.past.lists_removed_keys = self.reports_unselected;
        let visit = |mut step: Step<'_>| {
            watched.correct(&mut step);
            for key in step.entry.iter().flat_map(|entry| keys_to_delete(&entry.op)) {
                if !keys.contains_key(key) {
                    self.observer.observe_futile_deletion(key);
                }
            }
            let timeline = range.timeline();
            if self.reports_unselected
                && let Some(lost) = unselected_deletions_of(&step, timeline, self.selection, &keys)?
            {
                self.observer.observe_unselected_deletions(&lost);
            }
            match changes_of(&step, timeline, self.selection, &mut keys)? {
                Some(changes) => self.observer.observe_with_values(&changes, step.past),
                None => Ok(()),
            }
        };
        let rolled = replay.roll_and_visit(&range.segments, until, visit).await;
        let revision = replay.past.state.position().revision;
        self.end = Some(End { keys, timeline: range.timeline(), revision, index: replay.index() });
        Ok(rolled.map(drop)?)
    }
}
