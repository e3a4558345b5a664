//! Keeps the promotions of several streams in step, for `--all-streams`.
//!
//! The streams share one standby, so one stream's steps affect the others: a promotion replaces the
//! user, compacts the history, and signals load balancers. Each stream therefore runs its own
//! promotion, and waits for the others before every [`Step`]. A command for one stream has a group
//! of one, which never waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::files::temporary_database::TemporaryDatabase;
use etcd_syncer_command::stream::standby_login::StandbyLogins;
use etcd_syncer_replica::{LedgerCache, RevisionScan};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, OnceCell, watch};

use crate::step_order_and_deadlines::Step;

#[derive(Debug, Default)]
struct State {
    /// The step that each stream has begun or is waiting to begin.
    streams: BTreeMap<String, Step>,
    /// The last step that any stream has begun.
    furthest: Step,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct StreamCaches {
    pub(crate) ledger: LedgerCache,
    pub(crate) revision_scan: RevisionScan,
}

#[derive(Debug, Default)]
pub struct Group {
    /// Empty without `--all-streams`.
    names: Vec<String>,
    /// The streams that were already open before this command.
    pub(crate) promoted: Vec<String>,
    state: watch::Sender<State>,
    turn: tokio::sync::Mutex<()>,
    pub(crate) logins: StandbyLogins,
    writers: Mutex<BTreeSet<u64>>,
    /// What the command has read of each stream.
    caches: Mutex<BTreeMap<String, StreamCaches>>,
    /// Distinguishes this command's freeze from others.
    pub(crate) nonce: u16,
    /// Set once the primary is frozen.
    freeze: OnceCell<()>,
    /// The user that has replaced the command's user, if any.
    pub(crate) user: OnceCell<Option<String>>,
    /// The database of a surviving member.
    pub(crate) snapshot: OnceCell<TemporaryDatabase>,
}

impl Group {
    pub(crate) fn of(names: Vec<String>, promoted: Vec<String>) -> Arc<Self> {
        let streams = names.iter().map(|name| (name.clone(), Step::default()));
        let state = State { streams: streams.collect(), furthest: Step::default() };
        Arc::new(Self {
            state: watch::Sender::new(state),
            names,
            promoted,
            nonce: fastrand::u16(..),
            ..Self::default()
        })
    }

    /// The streams of `--all-streams`, in order.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// True with `--all-streams`, even if the standby has only one stream.
    pub fn is_all_streams(&self) -> bool {
        !self.names.is_empty()
    }

    /// False once any stream is open: the primary must then stay frozen.
    pub(crate) fn can_abort(&self) -> bool {
        self.promoted.is_empty()
    }

    /// Runs `freeze`, unless another stream of the command has frozen the primary.
    pub(crate) async fn freeze_once(
        &self,
        freeze: impl AsyncFnOnce() -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        self.freeze.get_or_try_init(|| freeze()).await.copied()
    }

    /// True if this command has frozen the primary. Another client may have unfrozen it since.
    pub(crate) fn has_frozen_primary(&self) -> bool {
        self.freeze.initialized()
    }

    pub(crate) fn caches(&self, stream: &str) -> StreamCaches {
        let mut caches = self.caches.lock();
        caches.entry(stream.to_owned()).or_default().clone()
    }

    /// True if the stream does the steps that are needed only once.
    pub(crate) fn is_first(&self, stream: &str) -> bool {
        self.names.first().is_none_or(|first| first == stream)
    }

    /// Excludes the other streams from steps that affect the whole standby.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Waits until all streams have finished the steps before `step`.
    pub(crate) async fn begin(&self, stream: &str, step: Step) {
        self.state.send_modify(|state| {
            debug_assert!(step >= state.furthest, "{step:?} is out of order");
            if let Some(current) = state.streams.get_mut(stream) {
                *current = step;
            }
        });
        let mut state = self.state.subscribe();
        let is_reached = |state: &State| state.streams.values().all(|current| *current >= step);
        // `self` keeps the sender alive.
        drop(state.wait_for(is_reached).await);
        self.state.send_if_modified(|state| {
            state.furthest = state.furthest.max(step);
            false
        });
    }

    pub(crate) fn furthest(&self) -> Step {
        self.state.borrow().furthest
    }

    /// Records a writer id under which the command is about to write a promotion record.
    pub(crate) fn note_writer(&self, writer: u64) {
        self.writers.lock().insert(writer);
    }

    pub(crate) fn is_own_writer(&self, writer: u64) -> bool {
        self.writers.lock().contains(&writer)
    }

    pub(crate) fn has_own_writer(&self) -> bool {
        !self.writers.lock().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn begins(group: &Group, stream: &str, step: Step) -> bool {
        group.begin(stream, step).now_or_never().is_some()
    }

    #[test]
    fn a_step_begins_once_every_stream_is_at_or_beyond_it() {
        let group = Group::of(vec!["a".to_owned(), "b".to_owned()], Vec::new());
        assert!(!begins(&group, "a", Step::Freeze));
        assert!(!begins(&group, "b", Step::Open));
        assert_eq!(group.furthest(), Step::Prepare);
        assert!(begins(&group, "a", Step::Freeze));
        assert_eq!(group.furthest(), Step::Freeze);
        let alone = Group::of(Vec::new(), Vec::new());
        assert!(begins(&alone, "a", Step::Open));
        assert_eq!(alone.furthest(), Step::Open);
    }
}
