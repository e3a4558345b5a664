//! Claims the standby for a turn. IO.

use std::time::Duration;

use super::turn::Turn;
use crate::client::Members;
use crate::etcd::ids::ClusterId;
use crate::etcd::url::canonical;
use crate::exit::{Exit, Fatal};
use crate::pipeline::resolve::Rules;
use crate::replica::{Claimable, Replica, resync};
use crate::standby::Etcd;
use crate::standby::shared::Copies;

/// How long client URLs may take to name their cluster when a stream begins.
const FIRST_PATIENCE: Duration = Duration::from_secs(2);
/// The same when it goes on: a host that is down must not hold up a takeover.
const PATIENCE: Duration = Duration::from_millis(500);

/// The right to write the standby; none if told to stop.
pub(super) type Claimed = Result<Option<Replica<Etcd>>, Fatal>;

impl Turn {
    /// Runs `attempt`, which is a [`Self::search`] and a [`Self::take`]. If a process without the
    /// lock writes in between, fences it and tries once more.
    pub(super) async fn claim<F: Future<Output = Claimed>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Claimed {
        match Box::pin(attempt()).await {
            Err(fatal) if fatal.exit == Exit::Fenced => {
                tracing::warn!(reason = %fatal, "taking the stream from a process without the lock");
                let (mut standby, stream) = (self.standby(), &self.config.replica.stream);
                let superseding = resync::supersede(&mut standby, stream, &self.holder);
                // If that is impossible, the first error says more.
                superseding.await.map_err(|_| fatal)?;
                Box::pin(attempt()).await
            }
            claimed => claimed,
        }
    }

    /// Reads the checkpoint and the ledger; none if told to stop.
    pub(super) async fn search(
        &self,
        primary: ClusterId,
        rules: Rules,
    ) -> Result<Option<Claimable<Etcd>>, Fatal> {
        let options = self.config.replica.clone();
        let show = |what: &str| self.contacting(what);
        let searching =
            Claimable::search(self.standby(), options, (primary, rules), &self.stop, show);
        let found = Box::pin(searching).await?;
        Ok(found.map(|found| found.held_by(self.holder.clone())))
    }

    /// Writes a checkpoint in our name.
    pub(super) async fn take(&self, found: Claimable<Etcd>) -> Claimed {
        let (primary, standby) = (found.checkpoint().primary, found.cluster());
        self.board.standby.send_replace(Some(standby));
        let patience = if found.is_first() {
            FIRST_PATIENCE
        } else {
            PATIENCE
        };
        self.check_endpoints(primary, standby, patience).await?;
        let mut shown = self.board.replica.clone();
        shown.metrics = Some(self.metrics.clone());
        self.measure_outages(found.checkpoint());
        if let Some(port) = self.config.standby.peer_port.clone() {
            tokio::spawn(async move { port.probe(standby).await });
        }
        let replica = Box::pin(found.take(shown, &self.stop)).await?;
        if self.config.replica.scope.is_shared() {
            self.observe_neighbours();
        }
        Ok(replica)
    }

    /// Until the end of the turn.
    fn observe_neighbours(&self) {
        let (standby, options) = (self.standby(), self.config.replica.clone());
        let neighbours = self.board.replica.neighbours.clone();
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(async move {
            let (copies, scope) = (Copies::of(&options.stream), options.scope.standby_ranges());
            neighbours.observe(standby.cluster(), &copies, scope).await
        }));
    }

    /// Makes sure that all client URLs that answer are of the right cluster.
    async fn check_endpoints(
        &self,
        primary: ClusterId,
        standby: ClusterId,
        patience: Duration,
    ) -> Result<(), Fatal> {
        let config = &self.config.standby;
        let standbys = Members::new(config.endpoints.clone(), &config.session);
        for (endpoint, cluster) in standbys.clusters(patience).await {
            if cluster != standby {
                let message = format!(
                    "--standby-endpoints belong to different clusters, {endpoint} to {cluster} and \
                     another one to {standby}: name one cluster only"
                );
                return Err(Fatal::new(Exit::ClusterMismatch, message));
            }
        }
        let Some(clients) = self.primary() else {
            return Ok(());
        };
        let others = match self.config.source.peers() {
            Some(_) => "--primary-peer-urls",
            None => "another one",
        };
        let clusters = clients.clusters(patience).await;
        if clusters.is_empty() {
            tracing::warn!("the primary's client URLs do not answer, going on without");
        }
        for (endpoint, cluster) in clusters {
            if cluster != primary {
                let message = format!(
                    "--primary-endpoints belong to cluster {cluster} ({endpoint}), but \
                     {others} to {primary}: name one cluster only"
                );
                return Err(Fatal::new(Exit::ClusterMismatch, message));
            }
        }
        Ok(())
    }
}

/// The first URL of ours that is one of theirs, however it is written.
pub(super) fn in_both<'a>(
    ours: &'a [String],
    mut theirs: impl Iterator<Item = &'a String>,
) -> Option<&'a String> {
    let place = |url: &str| canonical(url).replace("https://", "http://");
    theirs.find(|url| ours.iter().any(|ours| place(ours) == place(url)))
}
