//! Turns committed raft entries, or the updates of another source, into batches for the standby.
//! `Replica` feeds and polls a `Pipeline`, and performs the IO that it requests. Pure.
//!
//! The stages are `entry` (decode), `resolve` (evaluate an entry with etcd's apply rules) and
//! `plan` (build batches). `scope` selects and renames keys; `reserved` names etcd-syncer's own
//! keys.
//!
//! The primary state is ahead of the standby by the updates that are buffered here and the batch in
//! flight. It covers every key of the primary, in scope or not.

mod deferred_batches;
pub mod entry;
mod error;
pub mod freeze;
pub mod history;
mod input;
pub mod liveness_probe;
pub mod plan;
mod primary_lookup;
pub mod reserved;
pub mod resolve;
mod resolver;
pub mod scope;
mod value_cache;
mod version_range;
mod version_tracking;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::text::Message;

use plan::{Batch, BatchLimits, HistoryMode, Planner, Update};
use resolve::{Disagreement, Position, PrimaryState};
use resolver::Resolver;
use scope::Scope;
use version_tracking::VersionTracker;

pub use deferred_batches::Alignment;
pub use error::PipelineError;
pub use input::{CommittedEntry, Feed};
pub use primary_lookup::{Query, Response, RoleReading, members_differ};
pub use resolver::Tally;
pub use version_range::VersionRange;
pub use version_tracking::{ApplyRules, MemberVersions, PendingVersion, VersionResponse};

/// Whether a batch may skip the intermediate states of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryPolicy {
    /// Always write every state.
    Keep,
    /// Always write only the last state.
    Last,
    /// Write every state while the lag is small, and only the last state while catching up.
    Auto,
}

/// The next step for the caller of `Pipeline::poll`.
#[derive(Debug)]
pub enum Polled {
    Batch(Box<Batch>),
    /// Wait for more entries: the buffered ones are not worth a transaction, or would create a
    /// revision that the primary does not have. If a timeout is given, call
    /// [`Pipeline::request_flush`] when it expires.
    Hold(Option<Duration>),
    /// Read these keys from the standby and call [`Pipeline::provide_values`]. The keys have their
    /// standby names, and the standby contains every write before the entry that needs them.
    Read(Vec<Bytes>),
    /// Query the primary, and call [`Pipeline::provide_response`].
    LookUp(Query),
    Idle,
}

/// With more queued entries than this, the stream is considered to be catching up.
const CATCH_UP_THRESHOLD_ENTRIES: usize = 2_000;
/// The most updates that are applied to the state early, to find the candidates of locks that
/// survive a backlog.
const LOOK_AHEAD_MAX: usize = 20_000;

#[derive(Debug)]
pub struct Pipeline {
    resolver: Resolver,
    updates: VecDeque<Update>,
    /// The state after the last dequeued update.
    state: PrimaryState,
    scope: Arc<Scope>,
    /// The updates that follow the open batch, and are already applied to the state.
    deferred: VecDeque<Deferred>,
    planner: Planner,
    policy: HistoryPolicy,
    /// The last revision to replicate.
    until: Option<Revision>,
    alignment: Option<Alignment>,
    /// The backlog has existed for too long to write every state of a key.
    is_delayed: bool,
    /// Flush the open batch even if its entries create no revision.
    flush_requested: bool,
    /// The freeze (by member id) that was in effect on the primary at the end of the last batch.
    frozen: Option<MemberId>,
}

#[derive(Debug)]
struct Deferred {
    /// After an error, the state may already include the update, and must not be used any more.
    update: Result<Update, PipelineError>,
    /// The resolver's range of versions at this update.
    versions: Option<VersionRange>,
}

impl Pipeline {
    pub fn new(
        state: PrimaryState,
        scope: Arc<Scope>,
        limits: BatchLimits,
        policy: HistoryPolicy,
    ) -> Self {
        Self {
            resolver: Resolver::new(Arc::clone(&scope)),
            updates: VecDeque::new(),
            frozen: state.alarms().frozen_by(),
            state,
            deferred: VecDeque::new(),
            planner: Planner::new(limits, Arc::clone(&scope)),
            scope,
            policy,
            until: None,
            alignment: None,
            is_delayed: false,
            flush_requested: false,
        }
    }

    pub fn state(&self) -> &PrimaryState {
        &self.state
    }

    /// For changes that bypass the pipeline. The pipeline must be
    /// [fully batched](Self::is_fully_batched).
    pub fn state_mut(&mut self) -> &mut PrimaryState {
        &mut self.state
    }

    pub fn into_state(self) -> PrimaryState {
        self.state
    }

    /// The number of entries and updates that are not yet applied to the state.
    pub fn queued(&self) -> usize {
        self.resolver.queue.len() + self.updates.len()
    }

    /// The number of entries and updates that follow the open batch.
    pub fn backlog(&self) -> usize {
        self.queued() + self.deferred.len()
    }

    /// The number of entries and updates that are not yet part of a returned batch.
    pub fn unwritten(&self) -> usize {
        self.backlog() + self.open_updates().len()
    }

    /// Makes `poll` fail at the first entry that creates a revision above `revision`.
    pub fn set_last_revision(&mut self, revision: Option<Revision>) {
        self.until = revision;
    }

    /// Pass `None` if the standby is not aligned.
    pub fn align(&mut self, alignment: Option<Alignment>) {
        self.alignment = alignment;
    }

    /// Makes [`HistoryPolicy::Auto`] treat a short backlog like a long one.
    pub fn set_delayed(&mut self, is_delayed: bool) {
        self.is_delayed = is_delayed;
    }

    /// Makes the next `poll` flush the open batch instead of waiting for an entry with a revision.
    pub fn request_flush(&mut self) {
        self.flush_requested = true;
    }

    pub fn open_updates(&self) -> &[Update] {
        self.planner.open().updates()
    }

    fn deferred_updates(&self) -> impl Iterator<Item = &Update> {
        self.deferred.iter().map_while(|deferred| deferred.update.as_ref().ok())
    }

    /// True if the state includes writes to keys in scope that are not yet part of a returned
    /// batch.
    pub fn has_unbatched_writes(&self) -> bool {
        let mut all = self.open_updates().iter().chain(self.deferred_updates());
        all.any(|update| update.change.has_writes(&self.scope))
    }

    /// Like `has_unbatched_writes`, for one key. `key` is the name on the primary.
    pub fn has_unbatched_write_to(&self, key: &[u8]) -> bool {
        let mut all = self.open_updates().iter().chain(self.deferred_updates());
        all.any(|Update { change, .. }| {
            change.puts.contains_key(key) || change.deletes.contains(key)
        })
    }

    /// True if every update that was applied to the state is part of a returned batch.
    pub fn is_fully_batched(&self) -> bool {
        self.open_updates().is_empty() && self.deferred_updates().next().is_none()
    }

    pub fn push(&mut self, items: impl IntoIterator<Item: Feed>) {
        items.into_iter().for_each(|item| item.feed(self));
    }

    /// Provides the values for [`Polled::Read`]; `None` for a key that does not exist in the
    /// standby.
    pub fn provide_values(&mut self, values: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) {
        self.resolver.needed_keys.clear();
        for (name, value) in values {
            if let Some(key) = self.scope.to_primary(&name) {
                self.resolver.values.insert(key, value);
            }
        }
    }

    /// The standby names of further keys that are worth reading for [`Polled::Read`], because
    /// queued entries compare them.
    pub fn keys_compared_later(&self) -> Vec<Bytes> {
        let keys = self.resolver.cache.lacking(&self.resolver.queue, &self.state);
        keys.iter().filter_map(|key| self.scope.to_standby(key)).collect()
    }

    /// Keeps a value of the standby for later comparisons.
    pub fn cache_value(&mut self, name: &Bytes, value: &[u8]) {
        if let Some(key) = self.scope.to_primary(name) {
            self.resolver.cache.insert(&key, value);
        }
    }

    /// Provides the result of [`Polled::LookUp`]. After an error, the entry halts the stream.
    pub fn provide_response(&mut self, response: Result<Response, Message>) {
        self.resolver.lookup.provide(response, &mut self.resolver.values);
    }

    /// The versions that may have applied the next entry; `None` if the rules are fixed.
    pub fn version_range(&self) -> Option<VersionRange> {
        self.deferred.front().map_or_else(|| self.resolver.version_range(), |next| next.versions)
    }

    /// The members whose version must be queried.
    pub fn unknown_members(&self) -> BTreeMap<MemberId, PendingVersion> {
        let versions = self.resolver.versions.as_ref();
        versions.map_or_else(BTreeMap::new, VersionTracker::unknown)
    }

    /// The number of resolved entries of each kind.
    pub fn tallies(&self) -> &BTreeMap<&'static str, Tally> {
        &self.resolver.tallies
    }

    /// True if a resolved entry has written to the v2 keyspace, which is not replicated.
    pub fn has_v2_writes(&self) -> bool {
        self.resolver.has_v2_writes
    }

    /// Takes the liveness probes of a switchover that must be acknowledged on an aligned standby.
    pub fn take_liveness_probes(&mut self) -> Vec<MemberId> {
        std::mem::take(&mut self.resolver.liveness_probes)
    }

    /// Takes the disagreements between members that have not been reported yet.
    pub fn take_disagreements(&mut self) -> Vec<(RaftIndex, Disagreement)> {
        std::mem::take(&mut self.resolver.disagreements)
    }

    /// Returns the next step. If a batch changes users or roles, [`Pipeline::state`] reflects them
    /// until the next call. After an error the stream must halt; all earlier entries have been
    /// returned.
    ///
    /// Must not be called while a batch is in flight, because a requested read must see that batch.
    pub fn poll(&mut self) -> Result<Polled, PipelineError> {
        match self.fill() {
            Ok(()) => {}
            // Flush the earlier entries first. The next call returns the error.
            Err(_) if !self.open_updates().is_empty() => self.flush_requested = true,
            Err(error) => return Err(error),
        }
        if let Some(query) = self.resolver.lookup.pending.clone()
            && !self.has_unbatched_writes()
        {
            return Ok(Polled::LookUp(query));
        }
        let wanted = &self.resolver.needed_keys;
        if !wanted.is_empty() && !self.has_unbatched_writes() {
            return Ok(Polled::Read(wanted.clone()));
        }
        if wanted.is_empty()
            && self.resolver.lookup.pending.is_none()
            && let Some(time) = self.batch_delay()
        {
            return Ok(Polled::Hold(time));
        }
        let batch = self.take_batch();
        Ok(batch.map_or(Polled::Idle, |batch| Polled::Batch(Box::new(batch))))
    }

    fn take_batch(&mut self) -> Option<Batch> {
        self.flush_requested = false;
        self.resolver.open_bytes = 0;
        let mut batch = self.planner.take()?;
        self.frozen = batch.updates().last().and_then(|last| last.frozen);
        batch.versions = self.version_range();
        Some(batch)
    }

    /// Fills the open batch until it is full, an entry must wait, or the queue is empty.
    fn fill(&mut self) -> Result<(), PipelineError> {
        let is_behind = self.backlog() > CATCH_UP_THRESHOLD_ENTRIES;
        let (end, merges_leased) = match self.alignment {
            None => (None, is_behind),
            Some(Alignment::Next(next)) => (Some(next), is_behind),
            Some(Alignment::Behind) => (Some(Revision(i64::MAX)), is_behind),
            Some(Alignment::FarBehind) => (Some(Revision(i64::MAX)), true),
            Some(Alignment::MergeAll) => (None, true),
        };
        self.planner.align(end, merges_leased);
        while let Some(Deferred { update, versions }) = self.next_update()? {
            let outcome = update.and_then(|update| self.plan(update, is_behind, end.is_none()));
            if let Some(update) = outcome.transpose() {
                let refusal = update.as_ref().err().cloned();
                self.deferred.push_front(Deferred { update, versions });
                refusal.map_or(Ok(()), Err)?;
                break;
            }
        }
        if self.alignment.is_none() {
            // On an unaligned standby, the next checkpoint serves as the reply to liveness probes.
            self.resolver.liveness_probes.clear();
        }
        Ok(())
    }

    /// Adds an update to the open batch, or returns it if the batch must be written first.
    fn plan(
        &mut self,
        update: Update,
        is_behind: bool,
        has_no_end: bool,
    ) -> Result<Option<Update>, PipelineError> {
        let Position { index, revision, .. } = update.position;
        if self.until.is_some_and(|until| until < revision) {
            return Err(PipelineError::BeyondLastRevision { index, revision });
        }
        let history = match self.policy {
            // Clients never see the intermediate states of merged revisions.
            _ if self.alignment == Some(Alignment::MergeAll) => HistoryMode::Last,
            HistoryPolicy::Auto if is_behind || self.must_merge() => HistoryMode::Last,
            HistoryPolicy::Keep | HistoryPolicy::Auto => HistoryMode::Keep,
            HistoryPolicy::Last => HistoryMode::Last,
        };
        let may_look_ahead = has_no_end && history == HistoryMode::Last && self.until.is_none();
        if may_look_ahead && self.planner.open().reorders_a_lock(&update.change, None) {
            self.look_ahead();
        }
        self.planner.push(update, history, Some(&self.state)).map_err(PipelineError::Plan)
    }

    /// Applies the backlog to the state, up to an entry that must wait, fails or changes users.
    fn look_ahead(&mut self) {
        let is_plain = |last: &Deferred| {
            last.update.as_ref().is_ok_and(|update| !update.change.has_auth_changes())
        };
        // An entry that fails stays in the resolver's queue, and fails again in its turn.
        while self.deferred.len() < LOOK_AHEAD_MAX
            && self.deferred.back().is_none_or(is_plain)
            && let Ok(Some(next)) = self.apply_next()
        {
            self.deferred.push_back(next);
        }
    }

    fn next_update(&mut self) -> Result<Option<Deferred>, PipelineError> {
        match self.deferred.pop_front() {
            Some(next) => Ok(Some(next)),
            None => self.apply_next(),
        }
    }

    /// Applies the next queued entry or update to the state.
    fn apply_next(&mut self) -> Result<Option<Deferred>, PipelineError> {
        let update = match self.updates.pop_front() {
            Some(update) => Some(input::apply_update(&mut self.state, update)),
            None => self.resolver.next(&mut self.state, self.frozen)?.map(Ok),
        };
        Ok(update.map(|update| Deferred { update, versions: self.resolver.version_range() }))
    }
}

#[cfg(test)]
mod tests;
