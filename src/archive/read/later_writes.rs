//! Finds and reads the archived writes that a standby does not have, for a failover. Needs no
//! complete listing, and a base only after a gap, or to learn whose history a watch has. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::etcd::membership::{CONF_CHANGE, conf_change};
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, RecordedLearner};
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;

use super::loader::Loader;
use super::past_state::PastState;
use super::replay::{Reached, Replay, Until};
use crate::catalog::Catalog;
use crate::note::{Course, Link, Note, Origin, Relation};
use crate::object::{Base, Feed, Object, Segment, Timeline};
use crate::read_error::{Obstacle, ReadError};
use crate::run::Run;
use crate::segment;
use crate::span::Span;
use crate::standing::Standing;
use crate::store::{KEY_MISSING, Store};
use crate::users::ArchivedUsers;

const REQUESTS_MAX: usize = 32;
/// A watch repeats the users within this many segments, and usually within the first few.
const USERS_WITHIN_SEGMENTS: usize = 256;
const USERS_READ_AHEAD: usize = 4;

/// How long the store may take to respond.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    pub first: Duration,
    pub later: Duration,
}

/// The end of a timeline, from some index on.
#[derive(Clone, Debug)]
pub struct Remainder {
    pub timeline: Timeline,
    /// They continue from that index without a gap.
    pub segments: Vec<Object<Segment>>,
    /// The timeline's last segments, the newest first. Includes those without entries.
    newest: Vec<Object<Segment>>,
    /// The timeline's last index, which may lie after a gap.
    pub last: RaftIndex,
    /// True if the timeline is known to record the history that the standby has.
    pub is_same_history: bool,
}

impl Remainder {
    /// The time of the last segment with entries, by the clock of the recording instance.
    pub fn last_arrival(&self) -> Option<Timestamp> {
        let segments = self.newest.iter().map(|segment| segment.content);
        let with_entries = segments.filter(|segment| segment.last > segment.after);
        with_entries.map(|segment| segment.time).max()
    }
}

/// The last state of a timeline, which needs no earlier segment.
#[derive(Clone, Copy, Debug)]
pub struct LastState {
    pub base: Object<Base>,
    /// The state's revision is no higher.
    pub revision_bound: Revision,
    pub standing: Standing,
}

impl LastState {
    /// Fails if there is evidence against the state. Otherwise returns the doubt, if any, that the
    /// operator must know of.
    pub fn check_standing(&self) -> Result<Option<String>, Fatal> {
        match self.standing.doubt() {
            Some(doubt) if self.standing.is_refused() => {
                Err(fatal![Cause::Failed, "the archive's last state may be wrong: {doubt}"])
            }
            doubt => Ok(doubt),
        }
    }
}

/// A cluster that was restored from the primary's history, and has replaced that primary.
#[derive(Clone, Copy, Debug)]
pub struct Successor {
    pub timeline: Timeline,
    /// True if the restore has discarded the primary's last writes.
    pub has_diverged: bool,
}

/// The records of consecutive segments, up to the first segment that cannot be read.
pub struct Readable {
    pub records: Vec<Record>,
    /// The error of that segment, if there is one.
    pub end: Result<(), Fatal>,
}

/// The last state of a timeline, or the one before a damaged segment.
pub struct IntactState {
    pub past: PastState,
    pub reached: Reached,
    /// The error of that segment, if there is one.
    pub end: Result<(), Fatal>,
}

pub struct LaterWrites {
    store: Store,
    notes: Catalog,
    /// The timeline of the standby's own learner.
    own: Timeline,
    /// The watches whose events have matched the standby's.
    confirmed: Vec<Timeline>,
}

/// The timeline that an instance records beside this checkpoint, if it is a learner.
pub fn timeline_of(checkpoint: &Checkpoint) -> Timeline {
    let learner = checkpoint.member.stored_id();
    Timeline::new(checkpoint.primary, learner, &checkpoint.ledger.digest_key)
}

impl LaterWrites {
    pub async fn open(
        store: Store,
        checkpoint: &Checkpoint,
        limits: ResponseLimits,
    ) -> Result<Self, Fatal> {
        // Even without the key, the names show which writes the standby lacks.
        match Self::open_as_it_is(store.clone(), checkpoint, limits).await {
            Err(error) if error.message.id() == Some(KEY_MISSING) && !store.is_encrypted() => {
                Self::open_as_it_is(store.without_keys(error.message), checkpoint, limits).await
            }
            opened => opened,
        }
    }

    async fn open_as_it_is(
        store: Store,
        checkpoint: &Checkpoint,
        limits: ResponseLimits,
    ) -> Result<Self, Fatal> {
        let mut notes = store.clone().with_silence_limit(limits.first).list_notes().await?;
        let store = store.with_silence_limit(limits.later);
        let own = timeline_of(checkpoint);
        let announces_primary =
            |notes: &Catalog| announced(notes).any(|timeline| timeline.cluster == own.cluster);
        // Notes are empty objects, which a copy of the archive may have omitted.
        if !announces_primary(&notes) {
            for timeline in store.list_watches().await?.timelines() {
                let origin = Origin::Pending;
                notes.notes.insert(Note::Link { timeline, origin });
            }
        }
        let is_announced = announces_primary(&notes);
        // Version 0.3.0 announced no timeline.
        if !is_announced
            && let listed = store.list_span(Span::whole(own)).await?
            && listed.segments.is_empty()
        {
            let text = format!("{} has nothing of the primary", store.location);
            return Err(match listed.plain {
                Some(_) => store.not_encrypted(),
                None => Fatal::new(Cause::Failed, text),
            });
        }
        let mut archive = Self { notes, own, confirmed: Vec::new(), store };
        let names_learner = matches!(checkpoint.member, RecordedLearner::Member(_));
        if !names_learner && checkpoint.source.traits().has_raft_index {
            archive.own = archive.log_of_unnamed_learner(checkpoint).await?.unwrap_or(own);
        }
        Ok(archive)
    }

    /// A seed's checkpoint records its learner only with the first replicated write, and the mark
    /// of a diverged primary replaces it. That learner is either a member at the checkpoint, or is
    /// added by the entries after it.
    async fn log_of_unnamed_learner(
        &self,
        checkpoint: &Checkpoint,
    ) -> Result<Option<Timeline>, Fatal> {
        for log in self.remainders(Feed::Log, checkpoint.index).await? {
            let first_segments = &log.segments[..log.segments.len().min(REQUESTS_MAX)];
            let Readable { records, end } = self.read_until_failure(first_segments).await;
            let changed_members = records
                .into_iter()
                .flat_map(|record| record.entries)
                .filter(|entry| entry.r#type == CONF_CHANGE)
                .map(|entry| conf_change(RaftIndex(entry.index), entry.data))
                .map_ok(|change| MemberId(change.node_id))
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| Fatal::new(Cause::Failed, error.to_string()))?;
            let has_recorded_log = |learner: &MemberId| {
                Timeline::new(checkpoint.primary, *learner, &checkpoint.ledger.digest_key)
                    == log.timeline
            };
            if checkpoint.learners.iter().chain(&changed_members).any(has_recorded_log) {
                return Ok(Some(log.timeline));
            }
            end?;
        }
        Ok(None)
    }

    /// The log after `index`, if it has any entry.
    pub async fn log_after(&self, index: RaftIndex) -> Result<Option<Remainder>, Fatal> {
        let log = self.remainder(self.own, index).await?;
        Ok(log.filter(|log| log.last > index))
    }

    /// Notes that a timeline has the standby's history, and so have those that are joined with it.
    pub fn confirm(&mut self, timeline: Timeline) {
        self.confirmed.push(timeline);
    }

    /// The watches of the primary that reach `revision`, the furthest first.
    pub async fn watches_after(&self, revision: Revision) -> Result<Vec<Remainder>, Fatal> {
        self.remainders(Feed::Events, RaftIndex(revision.0.unsigned_abs())).await
    }

    /// The primary's logs that go beyond `index`, except those of another history. An instance
    /// records a further log while it has no standby, or with a new learner.
    pub async fn logs_after(&self, index: RaftIndex) -> Result<Vec<Remainder>, Fatal> {
        let is_examined = |timeline| self.notes.origin(timeline) > Some(Origin::Pending);
        let mut logs = self.remainders(Feed::Log, index.next()).await?;
        logs.retain(|log| {
            self.continues_history(log.timeline)
                || !(is_examined(self.own) && is_examined(log.timeline))
        });
        Ok(logs)
    }

    async fn remainders(&self, feed: Feed, index: RaftIndex) -> Result<Vec<Remainder>, Fatal> {
        let listings = announced(&self.notes)
            .chain([self.own])
            .unique()
            .filter(|timeline| timeline.feed == feed && timeline.cluster == self.own.cluster)
            .map(|timeline| self.remainder(timeline, index))
            .collect_vec();
        let found: Vec<_> = stream::iter(listings).buffered(REQUESTS_MAX).try_collect().await?;
        let found = found.into_iter().flatten();
        Ok(found.sorted_by_key(|remainder| remainder.last).rev().collect())
    }

    async fn remainder(
        &self,
        timeline: Timeline,
        index: RaftIndex,
    ) -> Result<Option<Remainder>, Fatal> {
        let listed = self.store.list_from(timeline, index).await?;
        let listed = listed.unfolded_segments().collect_vec();
        // The segment with `index` itself shows whether a watch has the standby's history.
        let mut reached = index;
        let adjacent = listed.iter().filter(|segment| {
            let Segment { after, last, .. } = segment.content;
            let may_have_polls = timeline.is_watch() && after == reached && after > index;
            let has_entries = last > reached || after < index && last == index;
            let is_needed = after <= reached && (has_entries || may_have_polls);
            reached = reached.max(if is_needed { last } else { reached });
            is_needed
        });
        let segments = adjacent.copied().collect();
        let last = listed.iter().map(|segment| segment.content.last).max();
        let newest = listed.iter().rev().take(USERS_WITHIN_SEGMENTS);
        Ok(last.filter(|last| *last >= index).map(|last| Remainder {
            timeline,
            segments,
            last,
            is_same_history: self.is_same_history(timeline),
            newest: newest.copied().collect(),
        }))
    }

    /// True if the timeline is known by now to record the history that the standby has.
    pub fn is_same_history(&self, timeline: Timeline) -> bool {
        let mut known = self.confirmed.iter().chain([&self.own]);
        known.any(|known| self.notes.are_joined(timeline, *known))
    }

    /// Like `is_same_history`, but the timeline may also follow after a gap.
    pub fn continues_history(&self, timeline: Timeline) -> bool {
        let mut links = self.notes.links_before(timeline).take_while(|link| {
            link.relation == Relation::SameCluster && link.course == Course::Continues
        });
        self.is_same_history(timeline) || links.any(|link| self.is_same_history(link.predecessor))
    }

    /// The latest successor that a standby at `revision` has never followed.
    pub async fn restored_successor(&self, revision: Revision) -> Result<Option<Successor>, Fatal> {
        let links = announced(&self.notes)
            .filter_map(|timeline| Some((timeline, self.notes.link(timeline)?)));
        let restores = links.filter(|(_, link)| {
            link.relation == Relation::Restored && link.course != Course::Forks
        });
        for (timeline, link) in restores.sorted_by_key(|(_, link)| link.time).rev() {
            if !self.replaces_primary(timeline, link, revision).await? {
                continue;
            }
            let listed = self.store.list_bases(timeline).await?;
            let is_later =
                listed.bases.first().is_some_and(|base| base.content.revision > revision);
            if is_later {
                let has_diverged = link.course == Course::Diverges;
                return Ok(Some(Successor { timeline, has_diverged }));
            }
        }
        Ok(None)
    }

    /// True if `link` leads from the history of a standby at `revision` to `successor`.
    async fn replaces_primary(
        &self,
        successor: Timeline,
        link: Link,
        revision: Revision,
    ) -> Result<bool, Fatal> {
        let predecessor = link.predecessor;
        if self.notes.origin(self.own).is_some() {
            return Ok(self.continues_history(predecessor));
        }
        // Without a learner, only the cluster ID names the standby's primary.
        if predecessor.cluster != self.own.cluster {
            return Ok(false);
        }
        if successor.cluster != self.own.cluster {
            return Ok(true);
        }
        // The restore has kept the ID. It has also raised the revision, so a standby whose revision
        // the predecessor has reached is from before the restore.
        let index = RaftIndex(revision.0.unsigned_abs());
        Ok(predecessor.is_watch() && self.remainder(predecessor, index).await?.is_some())
    }

    /// `None` if the timeline has no base. If the last base lacks a confirmation or is damaged, an
    /// earlier one stands in, provided that its log leads as far.
    pub async fn last_state(&self, remainder: &Remainder) -> Result<Option<LastState>, Fatal> {
        let mut catalog = self.store.list_bases(remainder.timeline).await?;
        // The doubt about a base is stored before that base, so only this order cannot miss it.
        catalog.extend(self.store.list_notes().await?);
        let standings = catalog.standings();
        let agreed = catalog.bases.iter().rev().filter(|base| standings[base] != Standing::Doubted);
        let Some(&last) = agreed.clone().next().or(catalog.bases.last()) else {
            return Ok(None);
        };
        let sound = agreed.take_while_inclusive(|base| !base.content.is_first).find(|base| {
            catalog.is_readable(base.id())
                && matches!(standings[base], Standing::Trusted | Standing::Disputed(_))
        });
        let mut base = last;
        if let Some(&earlier) = sound.filter(|sound| **sound != last) {
            catalog.extend(self.store.list_from(earlier.timeline, earlier.content.index).await?);
            let ranges = catalog.usable_ranges();
            let mut with_earlier = ranges.iter().filter(|range| range.bases.contains(&&earlier));
            if with_earlier.any(|range| range.last >= last.content.index) {
                base = earlier;
            }
        }
        let entries = last.content.index.distance_to(remainder.last);
        let revision_bound = Revision(last.content.revision.0.saturating_add_unsigned(entries));
        Ok(Some(LastState { base, revision_bound, standing: standings[&base] }))
    }

    /// Fails if the key of the remainder is missing. Only after a gap does the base matter too.
    pub fn check_keys(&self, remainder: &Remainder, state: Option<LastState>) -> Result<(), Fatal> {
        for segment in &remainder.segments {
            self.store.key_of(segment)?;
        }
        if let Some(state) = state.filter(|_| remainder.segments.is_empty()) {
            self.store.key_of(&state.base)?;
        }
        Ok(())
    }

    /// Evaluates the state as `restore` does.
    pub async fn restore(&self, state: LastState) -> Result<IntactState, Fatal> {
        let base = state.base;
        let log = self.remainder(base.timeline, base.content.index).await?;
        let segments = log.into_iter().flat_map(|log| log.segments);
        let segments = segments.map(Object::<Run>::from).collect_vec();
        let loader = Loader::for_command(self.store.clone(), None);
        let mut replay = Replay::start(&loader, base).await?;
        replay.may_omit_users = true;
        let end = match replay.roll(&segments.iter().collect_vec(), Until::End).await {
            Ok(_) => Ok(()),
            Err(failure) if matches!(failure.obstacle(), Obstacle::Damaged(_)) => {
                Err(failure.error)
            }
            Err(failure) => return Err(failure.error),
        };
        Ok(IntactState { reached: replay.reached(Until::End), past: replay.past, end })
    }

    /// True if a cluster with the same ID was archived after this state, and is not known to have
    /// its history. The cluster may have been emptied in between.
    pub async fn is_superseded(&self, reached: &Reached) -> Result<bool, Fatal> {
        let others = announced(&self.notes).filter(|other| {
            other.cluster == self.own.cluster && !self.notes.are_joined(*other, reached.timeline)
        });
        for other in others.collect_vec() {
            let bases = self.store.list_bases(other).await?.bases;
            if bases.iter().any(|base| base.content.time > reached.time) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The users that a watch has recorded last.
    pub async fn last_users(&self, watched: &Remainder) -> Result<Option<ArchivedUsers>, Fatal> {
        for segments in watched.newest.chunks(USERS_READ_AHEAD) {
            let in_order = segments.iter().rev().copied().collect_vec();
            let records = self.read(&in_order).await?;
            if let Some(users) = records.into_iter().rev().find_map(|record| record.users) {
                let invalid = |error| fatal![Cause::Failed, "invalid users: {error}"];
                return ArchivedUsers::decode(&users).map(Some).map_err(invalid);
            }
        }
        Ok(None)
    }

    /// True if the watch begins with a base that has the keys of `state` within `scope`. Such a
    /// watch has no event of the standby's last revision, which would be cheaper evidence.
    pub async fn starts_with(
        &self,
        watched: &Remainder,
        state: &PrimaryState,
        scope: &Scope,
    ) -> Result<bool, Fatal> {
        let revision = state.position().revision;
        let first = watched.segments.first();
        if first.is_some_and(|first| first.content.after.0 != revision.0.unsigned_abs()) {
            return Ok(false);
        }
        let listed = self.store.list_bases(watched.timeline).await?;
        let mut bases = listed.bases_of(watched.timeline);
        let Some(base) = bases.find(|base| base.content.revision == revision) else {
            return Ok(false);
        };
        let loader = Loader::for_command(self.store.clone(), None);
        has_same_keys(&loader.load(*base).await?, state, scope)
    }

    /// The records of these segments, in order.
    async fn read(&self, segments: &[Object<Segment>]) -> Result<Vec<Record>, Fatal> {
        let Readable { records, end } = self.read_until_failure(segments).await;
        end.map(|()| records)
    }

    pub async fn read_until_failure(&self, segments: &[Object<Segment>]) -> Readable {
        let reads = segments.iter().map(|segment| self.read_one(*segment)).collect_vec();
        let mut records = Vec::new();
        let end = stream::iter(reads)
            .buffered(REQUESTS_MAX)
            .map_ok(|of_segment| records.extend(of_segment))
            .try_collect()
            .await;
        Readable { records, end }
    }

    async fn read_one(&self, object: Object<Segment>) -> Result<Vec<Record>, Fatal> {
        let mut content = Vec::new();
        let mut receive = |part: &[u8]| {
            content.extend_from_slice(part);
            Ok(())
        };
        self.store.get(object, &mut receive).await?;
        Ok(segment::decode(&content).map_err(|error| ReadError::damaged(&object, &error))?)
    }
}

fn announced(notes: &Catalog) -> impl Iterator<Item = Timeline> {
    let timelines = notes.notes.iter().filter_map(|note| match note {
        Note::Link { timeline, .. } => Some(*timeline),
        Note::Join { .. }
        | Note::Verdict { .. }
        | Note::Retention { .. }
        | Note::Summary { .. } => None,
    });
    timelines.dedup()
}

fn has_same_keys(base: &PastState, state: &PrimaryState, scope: &Scope) -> Result<bool, Fatal> {
    let mut count = 0;
    for (key, archived) in base.state.keys().filter(|(key, _)| scope.contains(key)) {
        let digest = state.digest_key().digest(&base.value(archived)?);
        let is_same = state.key(key).is_some_and(|replicated| {
            replicated.created == archived.created
                && replicated.modified == archived.modified
                && replicated.digest == digest
        });
        if !is_same {
            return Ok(false);
        }
        count += 1;
    }
    Ok(state.keys().filter(|(key, _)| scope.contains(key)).count() == count)
}
