//! Keeps the promotions of several streams in step, for `--all-streams`.
//!
//! The streams share one standby, so one stream's steps affect the others: a promotion replaces the
//! user, compacts the history, and signals load balancers. Each stream therefore runs its own
//! promotion, and waits for the others at every [`Stage`]. A command for one stream has a group of
//! one, which never waits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tempfile::NamedTempFile;
use tokio::sync::{MutexGuard, OnceCell, watch};

use crate::etcd::auth_session::AuthSession;
use crate::exit::{Exit, Fatal};

/// The points of a promotion that all streams reach before any continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    #[default]
    Started,
    /// The primary may be frozen.
    Prepared,
    /// The standby has everything that it will get, and may be fenced.
    Replicated,
    /// The history is no longer needed, and may be compacted.
    Repaired,
    /// No more requests are sent as the stream's user.
    LoggedOut,
    UserReplaced,
    /// Keys have their leases, and clients may come.
    Attached,
    Open,
    AuthEnabled,
    Finished,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    stage: Stage,
    has_stopped: bool,
}

#[derive(Debug, Default)]
struct State {
    streams: BTreeMap<String, Progress>,
    first_failure: Option<String>,
}

#[derive(Debug, Default)]
pub struct Group {
    /// Empty without `--all-streams`.
    names: Vec<String>,
    /// The streams that were already open before this command.
    pub(super) promoted: Vec<String>,
    state: watch::Sender<State>,
    turn: tokio::sync::Mutex<()>,
    sessions: Mutex<BTreeMap<String, AuthSession>>,
    /// Distinguishes this command's freeze from others.
    pub(super) nonce: u16,
    /// Set once the primary is frozen.
    pub(super) freeze: OnceCell<()>,
    /// The user that has replaced the command's user, if any.
    pub(super) user: OnceCell<Option<String>>,
    /// The database of a surviving member.
    pub(super) snapshot: OnceCell<NamedTempFile>,
}

impl State {
    /// `Some(true)` once all streams have reached the stage, and `Some(false)` if one never will.
    fn outcome(&self, stage: Stage) -> Option<bool> {
        let mut behind = self.streams.values().filter(|it| it.stage < stage);
        match behind.clone().next() {
            None => Some(true),
            Some(_) => behind.any(|it| it.has_stopped).then_some(false),
        }
    }
}

impl Group {
    pub(super) fn of(names: Vec<String>, promoted: Vec<String>) -> Arc<Self> {
        let streams = names.iter().map(|name| (name.clone(), Progress::default()));
        let state = State {
            streams: streams.collect(),
            first_failure: None,
        };
        Arc::new(Self {
            state: watch::Sender::new(state),
            names,
            promoted,
            nonce: fastrand::u16(..),
            ..Self::default()
        })
    }

    /// The streams of `--all-streams`, in order.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// True with `--all-streams`, even if the standby has only one stream.
    #[must_use]
    pub fn is_all_streams(&self) -> bool {
        !self.names.is_empty()
    }

    /// True if the stream does the steps that are needed only once.
    pub(super) fn is_first(&self, stream: &str) -> bool {
        self.names.first().is_none_or(|first| first == stream)
    }

    /// Excludes the other streams from steps that affect the whole standby.
    pub(super) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// A login for a user. Several streams share it, because each login costs a password hash.
    pub(super) fn session(&self, base: &AuthSession, user: &str) -> AuthSession {
        if !self.is_all_streams() {
            return base.as_user(user);
        }
        let mut sessions = self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let session = sessions.entry(user.to_owned());
        session.or_insert_with(|| base.as_user(user)).clone()
    }

    fn update(&self, stream: &str, change: impl FnOnce(&mut Progress)) {
        self.state.send_modify(|state| {
            state.streams.get_mut(stream).map(change);
        });
    }

    /// Waits until all streams have reached the stage. Fails if one has stopped before it.
    pub(super) async fn reach(&self, stream: &str, stage: Stage) -> Result<(), Fatal> {
        self.update(stream, |it| it.stage = it.stage.max(stage));
        let mut state = self.state.subscribe();
        let state = state.wait_for(|state| state.outcome(stage).is_some()).await;
        match state.is_ok_and(|state| state.outcome(stage) == Some(true)) {
            true => Ok(()),
            false => Err(Fatal::new(Exit::Failed, "another stream has failed")),
        }
    }

    /// Records that a stream has failed. Returns true if no other stream failed before it.
    pub(super) fn fail(&self, stream: &str) -> bool {
        self.state.send_modify(|state| {
            state.first_failure.get_or_insert_with(|| stream.to_owned());
        });
        self.update(stream, |it| it.has_stopped = true);
        self.state.borrow().first_failure.as_deref() == Some(stream)
    }

    pub(super) fn finish(&self, stream: &str) {
        self.update(stream, |it| {
            (it.stage, it.has_stopped) = (Stage::Finished, true)
        });
    }

    /// Waits until every stream has finished or failed.
    pub(super) async fn until_stopped(&self) {
        let mut state = self.state.subscribe();
        let stopped = |state: &State| state.streams.values().all(|it| it.has_stopped);
        // `self` keeps the sender alive.
        drop(state.wait_for(stopped).await);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn pair() -> Arc<Group> {
        Group::of(vec!["a".to_owned(), "b".to_owned()], Vec::new())
    }

    fn passes(group: &Group, stream: &str, stage: Stage) -> Option<bool> {
        let reached = group.reach(stream, stage).now_or_never();
        reached.map(|result| result.is_ok())
    }

    #[test]
    fn a_stage_is_passed_once_every_stream_is_at_or_beyond_it() {
        let group = pair();
        assert_eq!(passes(&group, "a", Stage::Prepared), None);
        assert_eq!(passes(&group, "b", Stage::Repaired), None);
        assert_eq!(passes(&group, "a", Stage::Prepared), Some(true));
        group.finish("b");
        assert_eq!(passes(&group, "a", Stage::Open), Some(true));
        let alone = Group::of(Vec::new(), Vec::new());
        assert_eq!(passes(&alone, "a", Stage::Open), Some(true));
        assert!(alone.fail("a") && alone.until_stopped().now_or_never().is_some());
    }

    #[test]
    fn a_failure_stops_the_others_at_the_first_stage_that_it_missed() {
        let group = pair();
        assert_eq!(passes(&group, "b", Stage::Attached), None);
        assert!(group.fail("b") && group.until_stopped().now_or_never().is_none());
        assert_eq!(passes(&group, "a", Stage::Attached), Some(true));
        assert_eq!(passes(&group, "a", Stage::Open), Some(false));
        assert!(!group.fail("a") && group.fail("b"));
        assert!(group.until_stopped().now_or_never().is_some());
    }
}
