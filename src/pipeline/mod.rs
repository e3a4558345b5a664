//! Entries or updates in, batches out. Pure.
//!
//! The primary state runs ahead of the standby by the updates that wait here and the batch that is
//! being written. It knows every key of the primary, in scope or not.

mod aligned;
pub mod entry;
mod error;
pub mod freeze;
mod input;
mod inquiry;
pub mod plan;
pub mod question;
mod releases;
pub mod reserved;
pub mod resolve;
mod resolver;
pub mod scope;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::etcd::ids::{MemberId, Revision};
use plan::{Batch, BatchLimits, HistoryMode, Planner, Update};
use resolve::{Change, PrimaryState};
use scope::Scope;

pub use aligned::Alignment;
pub use error::PipelineError;
pub use input::Feed;
pub use releases::{Judge, ReleaseAnswer, Seen, Span, Started};
pub use resolver::{CommittedEntry, Resolver, Tally};

/// When to leave out states that a key had between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryPolicy {
    /// Always write each state.
    Keep,
    /// Always write only the last one.
    Last,
    /// Each state while the lag is small, only the last one while catching up.
    Auto,
}

/// The caller's next step.
#[derive(Debug)]
pub enum Polled {
    Batch(Box<Batch>),
    /// Wait for entries, as the pending ones change nothing that is worth a transaction, or a
    /// revision that the primary does not have. After this time, if there is one, call
    /// [`Pipeline::write_all`].
    Hold(Option<Duration>),
    /// Read these keys from the standby, which now holds everything before the entry that asks for
    /// them, and call [`Resolver::provide`]. The names are those on the standby.
    Read(Vec<Bytes>),
    /// Look for this write in the primary at the state's next revision, and call
    /// [`Resolver::answer`].
    Ask(Box<Change>),
    Idle,
}

/// More entries than this waiting is catching up.
const CLOSE_BEHIND_ENTRIES: usize = 2_000;

#[derive(Debug)]
pub struct Pipeline {
    pub resolver: Resolver,
    updates: VecDeque<Update>,
    /// As of the last update that has left its queue.
    state: PrimaryState,
    scope: Arc<Scope>,
    next: Next,
    planner: Planner,
    policy: HistoryPolicy,
    /// The last revision that is wanted.
    until: Option<Revision>,
    alignment: Option<Alignment>,
    /// Entries without a revision are not to wait.
    writes_all: bool,
    /// The switch-over that had frozen the primary at the end of the last batch.
    frozen: Option<MemberId>,
}

/// The update after the open batch.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Queued,
    /// It is in the state, and the open batch has to go first.
    Held(Box<Update>),
    /// It cannot be written. The state may have it all the same, and is of no more use then.
    Refused(PipelineError),
}

impl Pipeline {
    #[must_use]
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
            writes_all: false,
        }
    }

    #[must_use]
    pub fn state(&self) -> &PrimaryState {
        &self.state
    }

    /// For a change that does not come through the pipeline. It must be
    /// [settled](Self::is_settled).
    pub fn state_mut(&mut self) -> &mut PrimaryState {
        &mut self.state
    }

    #[must_use]
    pub fn into_state(self) -> PrimaryState {
        self.state
    }

    /// Entries and updates that are not in the state yet.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.resolver.queue.len() + self.updates.len()
    }

    /// Entries and updates that are in no batch that was yielded.
    #[must_use]
    pub fn unwritten(&self) -> usize {
        self.queued() + self.open().len() + usize::from(self.held().is_some())
    }

    /// Refuses the first entry that makes a revision after this one.
    pub fn set_until(&mut self, revision: Option<Revision>) {
        self.until = revision;
    }

    /// None if the standby has revisions of its own.
    pub fn align(&mut self, alignment: Option<Alignment>) {
        self.alignment = alignment;
    }

    /// Entries without a revision are not to wait any longer for the next one.
    pub fn write_all(&mut self) {
        self.writes_all = true;
    }

    #[must_use]
    pub fn open(&self) -> &[Update] {
        self.planner.open()
    }

    fn held(&self) -> Option<&Update> {
        match &self.next {
            Next::Held(update) => Some(update),
            Next::Queued | Next::Refused(_) => None,
        }
    }

    /// True if the state has changes of keys in scope that are in no batch that was yielded.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        let mut all = self.open().iter().chain(self.held());
        all.any(|update| update.change.has_writes(&self.scope))
    }

    /// The same for one key, under the primary's name.
    #[must_use]
    pub fn is_ahead_for(&self, key: &[u8]) -> bool {
        let mut all = self.open().iter().chain(self.held());
        all.any(|Update { change, .. }| {
            change.puts.contains_key(key) || change.deletes.contains(key)
        })
    }

    /// True if every update in the state is in a batch that was yielded.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.open().is_empty() && self.held().is_none()
    }

    pub fn push(&mut self, items: impl IntoIterator<Item: Feed>) {
        items.into_iter().for_each(|item| item.feed(self));
    }

    /// The next step. If a batch changes users or roles, [`Pipeline::state`] has their new state
    /// until the next call. After an error the stream must halt; all earlier entries were yielded.
    ///
    /// Call it only while no batch is being written: a read must see the last batch.
    pub fn poll(&mut self) -> Result<Polled, PipelineError> {
        match self.fill() {
            Ok(()) => {}
            // The next call fails again.
            Err(_) if !self.open().is_empty() => self.writes_all = true,
            Err(error) => return Err(error),
        }
        if let Some(write) = self.resolver.inquiry.open.clone()
            && !self.is_ahead()
        {
            return Ok(Polled::Ask(write));
        }
        let wanted = &self.resolver.wanted;
        if !wanted.is_empty() && !self.is_ahead() {
            return Ok(Polled::Read(wanted.clone()));
        }
        if wanted.is_empty()
            && self.resolver.inquiry.open.is_none()
            && let Some(time) = self.holds()
        {
            return Ok(Polled::Hold(time));
        }
        let batch = self.take_batch();
        Ok(batch.map_or(Polled::Idle, |batch| Polled::Batch(Box::new(batch))))
    }

    fn take_batch(&mut self) -> Option<Batch> {
        self.writes_all = false;
        self.resolver.open_bytes = 0;
        let mut batch = self.planner.take()?;
        self.frozen = batch.updates().last().and_then(|last| last.frozen);
        batch.releases = self.resolver.releases();
        Some(batch)
    }

    /// Fills the open batch until it is full, an entry has to wait, or none is left.
    fn fill(&mut self) -> Result<(), PipelineError> {
        let is_behind = self.queued() > CLOSE_BEHIND_ENTRIES;
        let (end, merges_leased) = match self.alignment {
            None => (None, is_behind),
            Some(Alignment::Next(next)) => (Some(next), is_behind),
            Some(Alignment::Owing) => (Some(Revision(i64::MAX)), is_behind),
            Some(Alignment::OwingMany) => (Some(Revision(i64::MAX)), true),
            Some(Alignment::Late) => (None, true),
        };
        self.planner.align(end, merges_leased);
        while let Some(update) = self.next_update()? {
            let (index, revision) = (update.position.index, update.position.revision);
            if self.until.is_some_and(|until| until < revision) {
                return Err(self.refuse(PipelineError::Beyond { index, revision }));
            }
            let history = match self.policy {
                // No client gets to see the states between in merged revisions.
                _ if self.alignment == Some(Alignment::Late) => HistoryMode::Last,
                HistoryPolicy::Auto if is_behind || self.must_merge() => HistoryMode::Last,
                HistoryPolicy::Keep | HistoryPolicy::Auto => HistoryMode::Keep,
                HistoryPolicy::Last => HistoryMode::Last,
            };
            let pushed = self.planner.push(update, history);
            if let Some(held) = pushed.map_err(|error| self.refuse(error.into()))? {
                self.next = Next::Held(Box::new(held));
                break;
            }
        }
        if self.alignment.is_none() {
            // The next checkpoint answers them.
            self.resolver.questions.clear();
        }
        Ok(())
    }

    fn next_update(&mut self) -> Result<Option<Update>, PipelineError> {
        match std::mem::take(&mut self.next) {
            Next::Held(update) => return Ok(Some(*update)),
            Next::Refused(error) => return Err(self.refuse(error)),
            Next::Queued => {}
        }
        let Some(update) = self.updates.pop_front() else {
            return self.resolver.next(&mut self.state, self.frozen);
        };
        let accepted = input::accept(&mut self.state, update);
        accepted.map(Some).map_err(|error| self.refuse(error))
    }

    fn refuse(&mut self, error: PipelineError) -> PipelineError {
        self.next = Next::Refused(error.clone());
        error
    }
}

#[cfg(test)]
mod tests;
