//! The context of a stream while its process holds the lock.

use std::sync::Arc;

use itertools::Itertools as _;
use tokio_util::sync::CancellationToken;

use crate::client::Members;
use crate::config::{Client, Config};
use crate::ledger::checkpoint::Holder;
use crate::replica::Metrics;
use crate::standby::Etcd;
use crate::status::{Board, Phase};

pub(super) struct Turn {
    pub(super) config: Config,
    pub(super) board: Arc<Board>,
    pub(super) metrics: Metrics,
    /// Cancelled with `quit`, and when the lock is lost or given up.
    pub(super) stop: CancellationToken,
    /// Cancelled when the process is told to end, and when the standby was promoted.
    pub(super) quit: CancellationToken,
    pub(super) holder: Holder,
    /// An endpoint of the standby that answered.
    pub(super) endpoint: String,
}

impl Turn {
    pub(super) fn standby(&self) -> Etcd {
        self.config.standby_client(Some(&self.endpoint))
    }

    /// The primary's client URLs, to be asked, if they are known.
    pub(super) fn primary(&self) -> Option<Members> {
        let primary = primary_client(&self.config, &self.board)?;
        Some(Members::new(primary.endpoints, &primary.session))
    }

    /// Shows the current step before the stream begins.
    pub(super) fn contacting(&self, what: &str) {
        let phase = Phase::Contacting(what.into());
        self.board.phase.send_replace(phase);
    }

    pub(super) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.stop.cancelled() => None,
        }
    }
}

/// The configured way to the primary, with the client URLs of members that have replaced others.
pub(super) fn primary_client(config: &Config, board: &Board) -> Option<Client> {
    Some(with_discovered(config.primary.clone()?, board))
}

pub(super) fn with_discovered(mut client: Client, board: &Board) -> Client {
    let discovered = board.discovered_endpoints.borrow().clone();
    let endpoints = discovered.into_iter().chain(client.endpoints);
    client.endpoints = endpoints.unique().collect();
    client
}
