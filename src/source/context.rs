//! The configuration, status channels and clients that the daemon lends to a source.

use std::sync::Arc;

use etcd_syncer_base::text::Message;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::client::MemberClients;
use etcd_syncer_status::{Board, InstanceFacts, Phase};
use tokio_util::sync::CancellationToken;

use super::control::Control;
use super::phase::Event;

/// A source is opened with the context of the process. Each session gets a context with its own
/// `stop`.
#[derive(Clone)]
pub struct Context {
    pub config: Arc<Config>,
    pub control: Arc<Control>,
    /// Is cancelled on shutdown. A session's token is also cancelled after a promotion, and when
    /// the lock is lost or yielded.
    pub stop: CancellationToken,
}

impl Context {
    pub fn new(config: Config, control: Arc<Control>, stop: CancellationToken) -> Self {
        Self { config: Arc::new(config), control, stop }
    }

    #[must_use]
    pub fn with_stop(&self, stop: CancellationToken) -> Self {
        Self { stop, ..self.clone() }
    }

    pub fn facts(&self) -> &InstanceFacts {
        self.control.facts()
    }

    /// For displaying the status. Decisions read [`Self::facts`].
    pub fn board(&self) -> &Arc<Board> {
        self.control.board()
    }

    /// The primary's client settings, if `--primary-endpoints` is set.
    pub fn primary_config(&self) -> Option<ClusterConfig> {
        Some(self.control.with_discovered(self.config.primary.clone()?))
    }

    /// Clients for the primary's members, if `--primary-endpoints` is set.
    pub fn primary_members(&self) -> Option<MemberClients> {
        Some(self.primary_config()?.members())
    }

    /// Publishes a start-up step that waits for the standby.
    pub fn contacting(&self, step: impl Into<Message>) {
        self.control.report(Event::WaitsForStandby(step.into()));
    }

    /// Publishes why the primary cannot be joined yet, and logs the reason if it is new.
    pub fn cannot_join(&self, reason: &Message) {
        if *self.facts().phase.borrow() != Phase::Joining(reason.clone()) {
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
