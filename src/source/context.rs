//! The configuration, status channels and clients that the daemon lends to a source.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::control::Control;
use super::phase::Event;
use crate::client::MemberClients;
use crate::config::{ClusterConfig, Config};
use crate::status::{Board, Phase};
use crate::text::Message;

/// Available for the whole life of the process.
#[derive(Clone)]
pub struct Environment {
    pub config: Arc<Config>,
    pub control: Arc<Control>,
    /// Cancelled when the process must exit.
    pub shutdown: CancellationToken,
}

/// Available while the instance holds the lock.
pub struct Context {
    pub config: Arc<Config>,
    pub control: Arc<Control>,
    /// Cancelled on shutdown, after a promotion, and when the lock is lost or yielded.
    pub stop: CancellationToken,
}

impl Context {
    #[must_use]
    pub fn board(&self) -> &Arc<Board> {
        self.control.board()
    }

    /// Clients for the primary's members, if `--primary-endpoints` is set.
    #[must_use]
    pub fn primary(&self) -> Option<MemberClients> {
        let primary = self.control.with_discovered(self.config.primary.clone()?);
        Some(MemberClients::new(primary.endpoints, &primary.session))
    }

    /// Publishes a start-up step that waits for the standby.
    pub fn contacting(&self, step: impl Into<Message>) {
        self.control.report(Event::WaitsForStandby(step.into()));
    }

    /// Publishes why the primary cannot be joined yet, and logs the reason if it is new.
    pub fn cannot_join(&self, reason: &Message) {
        if *self.board().phase.borrow() != Phase::Joining(reason.clone()) {
            tracing::warn!("{reason}");
        }
        self.control.report(Event::WaitsForPrimary(reason.clone()));
    }

    /// Runs `work` to its end, or returns `None` once `stop` is cancelled.
    pub async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.stop.cancelled() => None,
        }
    }
}

impl Environment {
    #[must_use]
    pub fn board(&self) -> &Arc<Board> {
        self.control.board()
    }

    #[must_use]
    pub fn new(config: Config, control: Arc<Control>, shutdown: CancellationToken) -> Self {
        Self {
            config: Arc::new(config),
            control,
            shutdown,
        }
    }

    /// The primary's client settings, if `--primary-endpoints` is set.
    #[must_use]
    pub fn primary(&self) -> Option<ClusterConfig> {
        Some(self.control.with_discovered(self.config.primary.clone()?))
    }
}
