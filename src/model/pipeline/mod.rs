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
mod version_range;
mod version_tracking;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::text::Message;

use plan::{Batch, BatchLimits, HistoryMode, Planner, Update};
use resolve::{Disagreement, PrimaryState};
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

#[derive(Debug)]
pub struct Pipeline {
    resolver: Resolver,
    updates: VecDeque<Update>,
    /// The state after the last dequeued update.
    state: PrimaryState,
    scope: Arc<Scope>,
    next: Next,
    planner: Planner,
    policy: HistoryPolicy,
    /// The last revision to replicate.
    until: Option<Revision>,
    alignment: Option<Alignment>,
    /// Flush the open batch even if its entries create no revision.
    flush_requested: bool,
    /// The freeze (by member id) that was in effect on the primary at the end of the last batch.
    frozen: Option<MemberId>,
}

/// The update that follows the open batch.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Queued,
    /// Already applied to the state, but must wait until the open batch is taken.
    Deferred(Box<Update>),
    /// Cannot be written. The state may already include the update, and must not be used any more.
    Refused(PipelineError),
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
            next: Next::Queued,
            planner: Planner::new(limits, Arc::clone(&scope)),
            scope,
            policy,
            until: None,
            alignment: None,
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

    /// The number of entries and updates that are not yet part of a returned batch.
    pub fn unwritten(&self) -> usize {
        self.queued() + self.open_updates().len() + usize::from(self.deferred_update().is_some())
    }

    /// Makes `poll` fail at the first entry that creates a revision above `revision`.
    pub fn set_last_revision(&mut self, revision: Option<Revision>) {
        self.until = revision;
    }

    /// Pass `None` if the standby is not aligned.
    pub fn align(&mut self, alignment: Option<Alignment>) {
        self.alignment = alignment;
    }

    /// Makes the next `poll` flush the open batch instead of waiting for an entry with a revision.
    pub fn request_flush(&mut self) {
        self.flush_requested = true;
    }

    pub fn open_updates(&self) -> &[Update] {
        self.planner.open()
    }

    fn deferred_update(&self) -> Option<&Update> {
        match &self.next {
            Next::Deferred(update) => Some(update),
            Next::Queued | Next::Refused(_) => None,
        }
    }

    /// True if the state includes writes to keys in scope that are not yet part of a returned
    /// batch.
    pub fn has_unbatched_writes(&self) -> bool {
        let mut all = self.open_updates().iter().chain(self.deferred_update());
        all.any(|update| update.change.has_writes(&self.scope))
    }

    /// Like `has_unbatched_writes`, for one key. `key` is the name on the primary.
    pub fn has_unbatched_write_to(&self, key: &[u8]) -> bool {
        let mut all = self.open_updates().iter().chain(self.deferred_update());
        all.any(|Update { change, .. }| {
            change.puts.contains_key(key) || change.deletes.contains(key)
        })
    }

    /// True if every update that was applied to the state is part of a returned batch.
    pub fn is_fully_batched(&self) -> bool {
        self.open_updates().is_empty() && self.deferred_update().is_none()
    }

    pub fn push(&mut self, items: impl IntoIterator<Item: Feed>) {
        items.into_iter().for_each(|item| item.feed(self));
    }

    /// Provides the values for [`Polled::Read`]; `None` for a key that does not exist in the
    /// standby.
    pub fn provide_values(&mut self, values: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) {
        self.resolver.provide_values(values);
    }

    /// Provides the result of [`Polled::LookUp`]. After an error, the entry halts the stream.
    pub fn provide_response(&mut self, response: Result<Response, Message>) {
        self.resolver.provide_response(response);
    }

    /// The versions that may have applied the next entry; `None` if the rules are fixed.
    pub fn version_range(&self) -> Option<VersionRange> {
        self.resolver.version_range()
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
        batch.versions = self.resolver.version_range();
        Some(batch)
    }

    /// Fills the open batch until it is full, an entry must wait, or the queue is empty.
    fn fill(&mut self) -> Result<(), PipelineError> {
        let is_behind = self.queued() > CATCH_UP_THRESHOLD_ENTRIES;
        let (end, merges_leased) = match self.alignment {
            None => (None, is_behind),
            Some(Alignment::Next(next)) => (Some(next), is_behind),
            Some(Alignment::Behind) => (Some(Revision(i64::MAX)), is_behind),
            Some(Alignment::FarBehind) => (Some(Revision(i64::MAX)), true),
            Some(Alignment::MergeAll) => (None, true),
        };
        self.planner.align(end, merges_leased);
        while let Some(update) = self.next_update()? {
            let index = update.position.index;
            let revision = update.position.revision;
            if self.until.is_some_and(|until| until < revision) {
                return Err(self.refuse(PipelineError::BeyondLastRevision { index, revision }));
            }
            let history = match self.policy {
                // Clients never see the intermediate states of merged revisions.
                _ if self.alignment == Some(Alignment::MergeAll) => HistoryMode::Last,
                HistoryPolicy::Auto if is_behind || self.must_merge() => HistoryMode::Last,
                HistoryPolicy::Keep | HistoryPolicy::Auto => HistoryMode::Keep,
                HistoryPolicy::Last => HistoryMode::Last,
            };
            let pushed = self.planner.push(update, history);
            if let Some(deferred) = pushed.map_err(|error| self.refuse(error.into()))? {
                self.next = Next::Deferred(Box::new(deferred));
                break;
            }
        }
        if self.alignment.is_none() {
            // On an unaligned standby, the next checkpoint serves as the reply to liveness probes.
            self.resolver.liveness_probes.clear();
        }
        Ok(())
    }

    fn next_update(&mut self) -> Result<Option<Update>, PipelineError> {
        match std::mem::take(&mut self.next) {
            Next::Deferred(update) => return Ok(Some(*update)),
            Next::Refused(error) => return Err(self.refuse(error)),
            Next::Queued => {}
        }
        let Some(update) = self.updates.pop_front() else {
            return self.resolver.next(&mut self.state, self.frozen);
        };
        let accepted = input::apply_update(&mut self.state, update);
        accepted.map(Some).map_err(|error| self.refuse(error))
    }

    fn refuse(&mut self, error: PipelineError) -> PipelineError {
        self.next = Next::Refused(error.clone());
        error
    }
}

#[cfg(test)]
mod tests;
