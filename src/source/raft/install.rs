//! Brings the standby to a state from which the raft source can apply entries, by installing the
//! leader's snapshot or by emptying the standby. Also aborts a snapshot transfer that stalls the
//! leader.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_net::peer::snapshot::{SpoolFile, TransferPhase};
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::install::SnapshotFile;
use etcd_syncer_replica::standby::EtcdStandby;
use futures_util::future::join_all;

use super::shared_state::{ActiveLearner, LearnerChannels, ReplicationState};
use super::unfinished_snapshot;
use crate::raft::learner::Delivery;
use crate::{Event, NewHistory, Stop};

const PROBE_EVERY: Duration = Duration::from_millis(500);

impl ActiveLearner<'_> {
    /// Aborts a snapshot transfer if the sending leader stalls, as it does when a defragmentation
    /// waits for the transfer. The stall is visible only at the leader's client URL.
    pub(super) async fn abort_stalling_transfers(&self) -> Infallible {
        if let Some(members) = self.context.primary_members() {
            join_all(members.each().map(|member| self.abort_transfer_if_stalled(member))).await;
        }
        std::future::pending().await
    }

    async fn abort_transfer_if_stalled(&self, endpoint: &Cluster) {
        // The members that responded at this endpoint during the transfer.
        let mut seen = BTreeSet::new();
        loop {
            tokio::time::sleep(PROBE_EVERY).await;
            let transfer = self.transport.snapshot_progress();
            let Some(transfer) =
                transfer.filter(|transfer| transfer.phase == TransferPhase::Receiving)
            else {
                seen.clear();
                continue;
            };
            let leader = transfer.offer.from;
            match endpoint.probe().await {
                Ok(member) => seen.extend(member),
                // A stalled member other than the leader must not abort every transfer.
                Err(stalled) if seen.iter().eq([&leader]) => {
                    self.transport.fail_snapshot(leader, Message::plain(stalled));
                }
                Err(_) => {
                    tracing::debug!(endpoint = endpoint.endpoint(), "a member is not responding");
                }
            }
        }
    }

    /// Waits for a snapshot, because an installation was interrupted, or because a resync could not
    /// fetch one.
    pub(super) async fn await_snapshot(&self, channels: &mut LearnerChannels) -> Option<Delivery> {
        let remedy = self.context.facts().connections.snapshot_remedy();
        let message = message![
            "waiting for a snapshot of the primary to compare with the standby: the leader sends \
             one only after compacting its raft log past the checkpoint",
            hint = "to get a snapshot now, ",
            remedy
        ];
        tracing::warn!("{message}");
        let step =
            message!["waiting for a snapshot of the primary", hint = "if none arrives, ", remedy];
        self.context.control.report(Event::WaitsForSnapshot(step));
        self.context.unless_stopped(channels.deliveries.recv()).await?
    }

    /// Installs a snapshot. Returns early if the learner stops.
    pub(super) async fn install(
        &self,
        state: &ReplicationState,
        replica: &mut Replica<EtcdStandby>,
        database: Arc<SpoolFile>,
        at: LogPosition,
        channels: &mut LearnerChannels,
    ) -> Result<(), Stop> {
        self.context.control.report(Event::InstallsSnapshot);
        let target = SnapshotFile {
            path: database.path().to_owned(),
            index: at.index,
            term: at.term,
            voters: at.members.voters,
            learners: at.members.learners,
        };
        let rules = state.apply_rules.borrow().clone().and_then(|current| current.rules());
        let rules = rules.map_err(|error| Stop::Halt(Halt::new(Cause::Halted, &error)))?;
        unfinished_snapshot::keep(&self.context.config.data_dir, database.path()).await;
        let installed = tokio::select! {
            installed = replica.install(target, rules) => installed,
            // The learner delivers nothing during an installation, so this means that it has
            // stopped.
            _ended = channels.deliveries.recv() => return Err(Stop::Cancelled),
            () = self.context.stop.cancelled() => {
                tracing::info!("stopped during a snapshot installation");
                return Err(Stop::Cancelled);
            }
        };
        let Err(error) = installed else {
            unfinished_snapshot::discard(&self.context.config.data_dir).await;
            return Ok(());
        };
        Err(if error.is_new_history() {
            Stop::NewHistory(NewHistory {
                evidence: error.to_string(),
                halt: error.halt(),
                needs_restart: true,
            })
        } else {
            Stop::Halt(error.halt())
        })
    }

    /// Deletes all keys in scope from the standby, so that the primary's log can be applied from
    /// its first entry.
    pub(super) async fn clear_standby(
        &self,
        replica: &mut Replica<EtcdStandby>,
    ) -> Result<(), Stop> {
        let reset = self.context.unless_stopped(replica.reset_to_log_start()).await;
        reset.ok_or(Stop::Cancelled)?.map_err(|error| Stop::Halt(Halt::new(error.cause(), &error)))
    }
}
