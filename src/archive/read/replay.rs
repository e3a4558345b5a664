//! Applies an archive's log to a base, each entry once. Commands and the instance's verification
//! share this code, so that they agree on what can be restored. IO.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, ToMessage};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::entry::{Entry, Op};
use etcd_syncer_model::pipeline::resolve::{Change, Position, UnknownUsers};
use etcd_syncer_model::pipeline::{VersionRange, reserved};
use futures_util::TryStreamExt as _;
use serde::{Serialize, Serializer};

use super::events::{Effect, by_revision, check_continues, effect, effect_of_poll};
use super::key_changes::RequestKind;
use super::loader::Loader;
use super::log::{self, Arrival};
use super::past_state::PastState;
use super::sources::{Source, Wanted};
use crate::find_time::Moment;
use crate::leases::RecordedLeases;
use crate::object::{Base, Object, ObjectId, Segment, Timeline};
use crate::read_error::{Obstacle, ReadError};
use crate::run::Run;
use crate::standing::Standing;
use crate::users::ArchivedUsers;

/// An instance that follows the primary confirms its log more often.
pub(crate) const CONFIRMED_WITHIN: Duration = Duration::from_secs(3);

/// Where a roll forward has stopped.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Reached {
    pub timeline: Timeline,
    pub revision: Revision,
    pub index: RaftIndex,
    /// The state contains no write after this time.
    pub time: Timestamp,
    /// Set if the instance was behind at the target: writes after this time may be missing.
    pub complete_until: Option<Timestamp>,
    /// Set if a change of users could not be evaluated. Users and roles are those of this time.
    pub users_until: Option<Timestamp>,
    /// Set if a watch has recorded the state, and the time of its users and roles is known.
    pub users_polled_at: Option<Timestamp>,
    /// The instance's clock was set back, so the time may also mean another state.
    pub is_time_ambiguous: bool,
    /// The standing of the state's base. Only a [`Reader`](super::Reader) determines it.
    #[serde(rename = "doubt", serialize_with = "as_doubt")]
    pub standing: Standing,
}

fn as_doubt<S: Serializer>(standing: &Standing, serializer: S) -> Result<S::Ok, S::Error> {
    standing.doubt().serialize(serializer)
}

/// A state of the primary, and its position in the archive.
pub struct ArchivedState {
    pub past: PastState,
    pub reached: Reached,
}

/// An applied entry, or a revision that a watch has delivered.
pub(super) struct Step<'a> {
    pub(super) entry: Option<&'a Entry>,
    pub(super) request: RequestKind,
    pub(super) change: &'a Change,
    /// Includes the change.
    pub(super) past: &'a PastState,
    pub(super) time: Timestamp,
    /// The entry may have been committed long before it arrived.
    pub(super) is_late: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumTryAs)]
pub(crate) enum Until {
    End,
    Index(RaftIndex),
    Revision(Revision),
    Moment(Moment),
}

/// The first change of users that could not be evaluated, and all later ones.
struct Omission {
    time: Timestamp,
    reason: String,
    unknown: UnknownUsers,
}

pub(crate) struct Replay {
    pub(crate) base: Object<Base>,
    pub(super) past: PastState,
    /// The versions under which the last segment was evaluated.
    pub(crate) versions: Option<VersionRange>,
    /// Segments that need not be read unless they have further entries.
    pub(super) skipped: BTreeSet<ObjectId>,
    /// Continue past a change of users that cannot be evaluated, in order to deliver the keys.
    pub(super) may_omit_users: bool,
    omission: Option<Omission>,
    loader: Loader,
    /// Of the last applied entry.
    fingerprint: Option<Fingerprint>,
    /// The arrival of the last applied record.
    time: Timestamp,
    complete_at: Timestamp,
    users_polled_at: Option<Timestamp>,
    is_backlog: bool,
}

impl Replay {
    pub(crate) async fn start(loader: &Loader, base: Object<Base>) -> Result<Self, ReadError> {
        Ok(Self {
            base,
            past: loader.load(base).await?,
            versions: None,
            skipped: BTreeSet::new(),
            may_omit_users: false,
            omission: None,
            loader: loader.clone(),
            fingerprint: None,
            time: base.content.time,
            complete_at: base.content.time,
            // A first base may be named for an earlier state of its keys.
            users_polled_at: (!base.content.is_first).then_some(base.content.time),
            is_backlog: false,
        })
    }

    pub(crate) fn index(&self) -> RaftIndex {
        self.past.state.position().index
    }

    /// The revision at which the cluster was last made the primary.
    pub(crate) fn opened(&self) -> Option<Revision> {
        let key = reserved::open_key(&self.loader.store.stream);
        self.past.state.key(&key).map(|open| open.modified)
    }

    /// `log` is in log order, and may start before the state's index.
    pub(crate) async fn roll(
        &mut self,
        log: &[&Object<Run>],
        until: Until,
    ) -> Result<Reached, ReadError> {
        self.roll_and_visit(log, until, |_| Ok(())).await
    }

    pub(super) async fn roll_and_visit(
        &mut self,
        log: &[&Object<Run>],
        until: Until,
        mut visit: impl FnMut(Step<'_>) -> Result<(), Fatal>,
    ) -> Result<Reached, ReadError> {
        let wanted = self.wanted(log, until);
        let runs = Vec::from_iter(wanted.places.iter().map(|place| log[*place]));
        let mut segments = log::read(&self.loader.store, wanted);
        while !self.is_at(until)
            && let Some(decoded) = segments.try_next().await?
        {
            let source = decoded.source;
            for arrival in decoded.arrivals {
                if arrival.last < self.index().0 {
                    continue;
                }
                self.is_backlog = arrival.record.is_backlog;
                let passed = until.try_as_moment().filter(|moment| {
                    source.place >= moment.segments_before && arrival.record.time > moment.time.0
                });
                // After a jump of the clock, a confirmation says nothing about the skipped times.
                if arrival.record.complete_at > 0 && passed.is_none_or(|moment| moment.is_recorded)
                {
                    self.complete_at = Timestamp(arrival.record.complete_at);
                }
                if passed.is_some() {
                    return Ok(self.reached(until));
                }
                let applied = match source.versions {
                    Some(versions) => {
                        self.apply_entries(&arrival, &source, versions, until, &mut visit)
                    }
                    None => self.apply_events(&arrival.record, &source, until, &mut visit),
                };
                applied.map_err(|failure| failure.in_segment(source.segment))?;
                if self.is_at(until) {
                    return Ok(self.reached(until));
                }
            }
            self.skipped.insert(source.segment.id());
            self.loader.progress.done.fetch_add(source.segment.bytes, Ordering::Relaxed);
            // Yield, because an instance runs its uploads on the same thread.
            tokio::task::yield_now().await;
        }
        // A run whose last segment had no entries, and is lost, must not stay unread for ever.
        if !self.is_at(until) {
            self.skipped.extend(runs.iter().map(|run| run.id()));
        }
        Ok(self.reached(until))
    }

    fn wanted(&self, log: &[&Object<Run>], until: Until) -> Wanted {
        let end = until.try_as_moment().map_or(log.len(), |moment| moment.segments_needed);
        let needed = (0..end).filter(|place| self.needs(log[*place]));
        Wanted {
            places: needed.collect(),
            log: log.iter().map(|run| **run).collect(),
            from: self.index(),
        }
    }

    /// A segment without further entries still shows until when the state was current.
    pub(crate) fn needs(&self, segment: &Object<Run>) -> bool {
        let last = segment.content.last;
        last > self.index() || last == self.index() && !self.can_do_without(segment)
    }

    /// The base has all that an earlier segment shows, so that segment's key may be lost.
    fn can_do_without(&self, segment: &Object<Run>) -> bool {
        self.skipped.contains(&segment.id())
            || segment.content.time <= self.base.content.time
                && !self.loader.store.has_key_of(segment)
    }

    fn is_at(&self, until: Until) -> bool {
        let at = self.past.state.position();
        until == Until::Revision(at.revision) || until == Until::Index(at.index)
    }

    fn is_behind_at(&self, time: Timestamp) -> bool {
        self.is_backlog || time.since(self.complete_at) > CONFIRMED_WITHIN
    }

    pub(crate) fn reached(&self, until: Until) -> Reached {
        let time = until.try_as_moment().map_or(self.time, |moment| moment.time);
        let is_incomplete = self.is_behind_at(time) && !self.is_at(until);
        let is_watch = self.base.timeline.is_watch();
        Reached {
            timeline: self.base.timeline,
            revision: self.past.state.position().revision,
            index: self.index(),
            time,
            complete_until: is_incomplete.then_some(self.complete_at),
            users_until: self.omission.as_ref().map(|omission| omission.time),
            users_polled_at: self.users_polled_at.filter(|_| is_watch),
            is_time_ambiguous: false,
            standing: Standing::Trusted,
        }
    }

    fn apply_events(
        &mut self,
        record: &Record,
        source: &Source,
        until: Until,
        visit: &mut dyn FnMut(Step<'_>) -> Result<(), Fatal>,
    ) -> Result<(), ReadError> {
        self.time = Timestamp(record.time);
        if let Some(users) = &record.users {
            let users = ArchivedUsers::decode(users)
                .map_err(|error| ReadError::damaged(&source.segment, &error.to_string()))?;
            self.past.state.restore_auth(users.auth);
            self.users_polled_at = Some(users.complete_at);
        }
        let leases = RecordedLeases::of(record);
        if let Some(change) = effect_of_poll(&self.past.state, &leases) {
            self.past.state.apply(&change);
        }
        for (revision, events) in by_revision(&record.events) {
            let reached = self.past.state.position().revision;
            if revision <= reached {
                continue;
            }
            if revision.0 != reached.0 + 1 {
                let why = format!("it does not continue the watch at revision {reached}");
                return Err(ReadError::damaged(&source.segment, &why));
            }
            let Effect { change, request } = effect(&self.past.state, events, &leases);
            check_continues(&self.past.state, &change)
                .map_err(|why| self.undecided(source, &why, None))?;
            self.past.apply_revision(revision, &change)?;
            visit(self.step(None, request, &change))?;
            if self.is_at(until) {
                break;
            }
        }
        Ok(())
    }

    fn step<'a>(
        &'a self,
        entry: Option<&'a Entry>,
        request: RequestKind,
        change: &'a Change,
    ) -> Step<'a> {
        Step {
            entry,
            request,
            change,
            past: &self.past,
            time: self.time,
            is_late: self.is_behind_at(self.time),
        }
    }

    fn apply_entries(
        &mut self,
        arrival: &Arrival,
        source: &Source,
        versions: VersionRange,
        until: Until,
        visit: &mut dyn FnMut(Step<'_>) -> Result<(), Fatal>,
    ) -> Result<(), ReadError> {
        let known = self.count_known_entries(arrival, &source.segment)?;
        self.time = Timestamp(arrival.record.time);
        if self.versions != Some(versions) {
            let chosen = self.loader.version.map(|version| vec![version]);
            let candidates = chosen.unwrap_or_else(|| versions.candidates());
            let set = self.past.state.set_candidate_versions(&candidates);
            set.map_err(|error| self.undecided(source, &error, Some(UPGRADE)))?;
            self.versions = Some(versions);
        }
        let voters = usize::try_from(arrival.record.voters).unwrap_or(usize::MAX);
        self.past.state.set_voters(voters);
        for (fingerprint, entry) in &arrival.entries[known..] {
            let entry = entry.as_ref();
            let entry = entry.map_err(|error| self.undecided(source, &error, Some(UPGRADE)))?;
            let change = self.apply_entry(entry, source)?;
            self.fingerprint = *fingerprint;
            let request = if matches!(entry.op, Op::LeaseRevoke(_)) {
                RequestKind::LeaseEnd
            } else {
                RequestKind::of_deletions(&change)
            };
            visit(self.step(Some(entry), request, &change))?;
            if self.is_at(until) {
                break;
            }
        }
        Ok(())
    }

    /// Fails unless the record continues the entries that were applied.
    fn count_known_entries(
        &self,
        arrival: &Arrival,
        segment: &Object<Segment>,
    ) -> Result<usize, ReadError> {
        let broken = || {
            let why = format!("it does not continue the log at entry {}", self.index());
            ReadError::damaged(segment, &why)
        };
        let known = self.index().0.checked_sub(arrival.record.after).ok_or_else(broken)?;
        let known = usize::try_from(known).map_err(|_| broken())?;
        let last_known = arrival.entries[..known].last().map(|(fingerprint, _)| *fingerprint);
        let recorded = last_known.unwrap_or(arrival.record.after_fingerprint.map(Fingerprint));
        match recorded.zip(self.fingerprint) {
            Some((recorded, applied)) if recorded != applied => Err(broken()),
            Some(_) | None => Ok(known),
        }
    }

    fn apply_entry(&mut self, entry: &Entry, source: &Source) -> Result<Change, ReadError> {
        if let Some(omission) = &mut self.omission {
            if omission.unknown.omit(entry) {
                return Ok(self.pass_over(entry));
            }
            if omission.unknown.may_affect(entry, self.past.state.auth()) {
                let why =
                    format!("entry {} depends on the users: {}", entry.index, omission.reason);
                return Err(self.undecided(source, &why, None));
            }
        }
        let applied = self.past.apply(entry).inspect_err(|failure| {
            if failure.obstacle() == Obstacle::NeedsValues {
                self.loader.keeps_values.store(true, Ordering::Relaxed);
            }
        });
        let error = match applied? {
            Ok(change) => return Ok(change),
            Err(error) => error,
        };
        let mut unknown = UnknownUsers::default();
        if self.may_omit_users && unknown.omit(entry) {
            self.omission = Some(Omission { time: self.time, reason: error.to_string(), unknown });
            return Ok(self.pass_over(entry));
        }
        let remedy = if error.is_version_ambiguity() { Some(CHOOSE_VERSION) } else { None };
        Err(self.undecided(source, &error, remedy))
    }

    fn pass_over(&mut self, entry: &Entry) -> Change {
        self.past
            .state
            .restore_position(Position { index: entry.index, ..self.past.state.position() });
        Change::default()
    }

    fn undecided(
        &self,
        source: &Source,
        error: &impl ToMessage,
        remedy: Option<&str>,
    ) -> ReadError {
        // Drop the error's hints, which advise on a standby and not on an archive.
        let mut text = Message::plain(error.to_message().cause());
        if let Some(remedy) = remedy {
            text = text.with_hint(remedy);
        }
        let revision = self.past.state.position().revision;
        let text = text.with_hint(format!(
            "--until-revision={revision} stops before this entry, and the times from the next base \
             on do not need it"
        ));
        ReadError::new(
            Obstacle::Undecidable(source.segment.id()),
            Fatal::new(Cause::Failed, text).with_id("archive-entry-undecided"),
        )
    }
}

const UPGRADE: &str = "upgrade etcd-syncer";
const CHOOSE_VERSION: &str = "if you know that version, pass it as --primary-version";
