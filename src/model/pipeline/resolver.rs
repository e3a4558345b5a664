//! Converts the queue of committed raft entries into updates for `Pipeline`: decodes each entry,
//! resolves it against the primary state, and pauses if it needs values or a lookup. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};

use super::entry::{self, Entry, Op};
use super::plan::{Update, UpdateOrigin};
use super::primary_lookup::PrimaryLookup;
use super::resolve::{
    self, Disagreement, EntryOutcome, PrimaryState, Resolution, ResolveProblem, Resolved, Values,
};
use super::scope::Scope;
use super::value_cache::ValueCache;
use super::version_tracking::{LookAhead, VersionTracker};
use super::{CommittedEntry, PipelineError, VersionRange, liveness_probe};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tally {
    pub with_effect: u64,
    pub without_effect: u64,
}

/// The number of values in the first read for an entry that compares values by order.
const VALUES_AT_ONCE: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Resolver {
    pub(super) queue: VecDeque<CommittedEntry>,
    scope: Arc<Scope>,
    /// The standby names of the keys whose values the next entry needs.
    pub(super) needed_keys: Vec<Bytes>,
    pub(super) values: Values,
    pub(super) cache: ValueCache,
    pub(super) lookup: PrimaryLookup,
    /// `None` if the apply rules are fixed instead of derived from the members' versions.
    pub(super) versions: Option<VersionTracker>,
    pub(super) unfreeze_search: UnfreezeSearch,
    /// The total size of the entries resolved since the last batch.
    pub(super) open_bytes: usize,
    /// The liveness probes of a switchover that must be acknowledged on an aligned standby.
    pub(super) liveness_probes: Vec<MemberId>,
    pub(super) has_v2_writes: bool,
    pub(super) tallies: BTreeMap<&'static str, Tally>,
    /// Disagreements between members that have not been reported yet.
    pub(super) disagreements: Vec<(RaftIndex, Disagreement)>,
}

impl Resolver {
    pub(super) fn new(scope: Arc<Scope>) -> Self {
        Self { scope, ..Self::default() }
    }

    /// The versions that may have applied the next entry; `None` if the rules are fixed.
    pub(super) fn version_range(&self) -> Option<VersionRange> {
        self.versions.as_ref().map(VersionTracker::span)
    }

    /// Applies the next entry to `state`. Returns `None` if the queue is empty or the entry must
    /// wait. `frozen` is the freeze that the standby's checkpoint records.
    pub(super) fn next(
        &mut self,
        state: &mut PrimaryState,
        frozen: Option<MemberId>,
    ) -> Result<Option<Update>, PipelineError> {
        let Some(committed) = self.queue.front().filter(|_| self.needed_keys.is_empty()) else {
            return Ok(None);
        };
        let entry = entry::decode(&committed.entry).map_err(PipelineError::Decode)?;
        // A frozen primary up to 3.5 accepts auth changes from any client. Replicate such a change
        // only if the freeze is lifted, so that clients stay on the primary.
        if let Some(member) = frozen_by(state, frozen)
            && state.is_unchecked_auth_change(&entry)
            && !self.has_queued_unfreeze(member)
        {
            return Ok(None);
        }
        match self.resolve(state, &entry)? {
            Some(Resolution::Done(resolved)) => {
                self.liveness_probes.extend(liveness_probe::probe_in(&entry.op));
                self.has_v2_writes |= entry.op.writes_v2_key();
                return Ok(self.finish(state, resolved, frozen));
            }
            Some(Resolution::NeedsValues(wanted)) => self.request_values(&entry, &wanted)?,
            None => {}
        }
        Ok(None)
    }

    /// Resolves the next entry, using the values that were read for it. Returns `None` if the entry
    /// must wait until its version or its outcome on the primary is known.
    fn resolve(
        &mut self,
        state: &mut PrimaryState,
        entry: &Entry,
    ) -> Result<Option<Resolution>, PipelineError> {
        loop {
            if let Some(versions) = &mut self.versions {
                versions.select(state, entry.index)?;
            }
            let error = match state.resolve_with(entry, &self.values) {
                Err(error) if error.is_version_ambiguity() => error,
                Err(error) if error.has_several_outcomes() => {
                    let queue = &self.queue;
                    return self.lookup.resolve(state, entry, queue, &self.values, error);
                }
                Err(error) if error.problem == ResolveProblem::PermissionOrder => {
                    self.values.permissions =
                        self.lookup.permissions_after(entry, &self.queue, error)?;
                    match self.values.permissions {
                        Some(_) => continue,
                        None => return Ok(None),
                    }
                }
                Ok(Resolution::NeedsValues(wanted)) if self.take_cached(&wanted, state) => continue,
                resolution => {
                    if let Some(versions) = &mut self.versions {
                        versions.note_entry(entry);
                    }
                    return Ok(Some(resolution?));
                }
            };
            let queue = &self.queue;
            let values = &self.values;
            match self.versions.as_mut().map(|versions| versions.look_ahead(queue)) {
                Some(LookAhead::Settled) => {}
                Some(LookAhead::Later) => return Ok(None),
                Some(LookAhead::Never) | None => {
                    return self.lookup.resolve(state, entry, queue, values, error);
                }
            }
        }
    }

    /// True if the cache had any of the values.
    fn take_cached(&mut self, wanted: &[Bytes], state: &PrimaryState) -> bool {
        let mut has_any = false;
        for key in wanted {
            if let Some(value) = self.cache.get(key, state).filter(|_| !self.values.knows(key)) {
                self.values.insert(key.clone(), Some(value.clone()));
                has_any = true;
            }
        }
        has_any
    }

    fn finish(
        &mut self,
        state: &mut PrimaryState,
        resolved: Resolved,
        frozen: Option<MemberId>,
    ) -> Option<Update> {
        let CommittedEntry { entry, members } = self.queue.pop_front()?;
        self.values = Values::default();
        self.cache.update(&resolved.change);
        self.lookup = PrimaryLookup::default();
        self.open_bytes += entry.data.len();
        let tally = self.tallies.entry(resolved.kind).or_default();
        match resolved.outcome {
            EntryOutcome::Effect => tally.with_effect += 1,
            EntryOutcome::None(_) => tally.without_effect += 1,
        }
        if let Some(members) = &members {
            state.set_voters(members.voters.len());
            if let Some(versions) = &mut self.versions {
                versions.set_voters(&members.voters);
            }
        }
        if let Some(disagreement) = resolved.disagreement {
            self.disagreements.push((entry.index, disagreement));
        }
        let origin = UpdateOrigin::Entry(entry.term, entry::storable_fingerprint(&entry.data));
        Some(Update {
            members,
            frozen: frozen_by(state, frozen),
            ..Update::new(origin, state.position(), resolved.change)
        })
    }

    /// Requests some of the values that are still unknown: from the standby, and only then from the
    /// primary. A subset may be enough, because one failed compare decides the whole list.
    fn request_values(&mut self, entry: &Entry, wanted: &[Bytes]) -> Result<(), PipelineError> {
        let (known, unknown): (Vec<_>, Vec<_>) =
            wanted.iter().partition(|key| self.values.knows(key));
        // Double the known values with each read, as the entry is evaluated again every time.
        let count = known.len().max(VALUES_AT_ONCE);
        let names = unknown.iter().filter_map(|key| self.scope.to_standby(key));
        self.needed_keys = names.take(count).collect();
        if !self.needed_keys.is_empty() {
            return Ok(());
        }
        let keys = unknown.into_iter().take(count).cloned().collect();
        self.lookup.request_values(entry, keys)
    }

    /// True if a queued entry clears an alarm of `member`.
    fn has_queued_unfreeze(&mut self, member: MemberId) -> bool {
        if self.unfreeze_search.member != member {
            self.unfreeze_search = UnfreezeSearch { member, reached: RaftIndex(0) };
        }
        let next = self.unfreeze_search.reached;
        let searched = self.queue.partition_point(|waiting| waiting.entry.index < next);
        let unfreeze = self.queue.range(searched..).find(|waiting| {
            let entry = entry::decode(&waiting.entry);
            matches!(entry.map(|entry| entry.op), Ok(Op::Alarm(alarm))
                if alarm.member_id == member.0 && alarm.action == resolve::CLEAR_ALARM)
        });
        if let Some(reached) = unfreeze.or(self.queue.back()) {
            self.unfreeze_search.reached = reached.entry.index;
        }
        unfreeze.is_some()
    }
}

/// The freeze in effect. If there are several, the one that the checkpoint records takes
/// precedence.
fn frozen_by(state: &PrimaryState, named: Option<MemberId>) -> Option<MemberId> {
    let named = named.filter(|member| state.alarms().is_frozen_by(*member));
    named.or_else(|| state.alarms().frozen_by())
}

/// How far the queue has been searched for the end of a member's freeze.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct UnfreezeSearch {
    pub(super) member: MemberId,
    pub(super) reached: RaftIndex,
}
