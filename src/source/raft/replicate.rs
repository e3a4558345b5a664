//! Runs the learner, and writes the entries and snapshots that it delivers to the standby. IO.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_base::exit::{Cause, Fatal, Halt};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::ledger::checkpoint;
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_net::peer::Inbound;
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_status::COMMIT_INDEX_KNOWN_AFTER;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::archive_position::{archive_only_learner, delete_when_superseded};
use super::archive_tap::ArchiveTap;
use super::learner::{self, Delivery, Learner, LearnerEnd, LearnerError};
use super::shared_state::{ActiveLearner, LearnerChannels, ReplicationState};
use super::{join, unfinished_snapshot};
use crate::primary_auth::protect_standby;
use crate::{Event, NewHistory, Stop};

const CHECK_EVERY: Duration = Duration::from_millis(200);
/// A leader that is silent for this long may be lost: an election rarely takes longer.
const SILENT_AFTER: Duration = Duration::from_secs(5);

impl ActiveLearner<'_> {
    pub(super) async fn replicate(
        &self,
        state: &mut ReplicationState,
        replica: &mut Replica<EtcdStandby>,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<Infallible, Stop> {
        unfinished_snapshot::discard(&self.context.config.data_dir).await;
        if replica.checkpoint().index == RaftIndex(0) {
            let primary = replica.checkpoint().primary;
            protect_standby(self.context, replica, || self.primary_auth(primary)).await?;
        }
        let stored = replica.checkpoint();
        let start = (stored.phase == checkpoint::Phase::Streaming).then(|| stored.log_position());
        let (learner, mut channels) = self.new_learner(state.member, stored.index, start, inbox)?;
        let current_from = &self.context.control.replica.current_from;
        current_from.send_replace(RaftIndex(u64::MAX));
        let stop_learner = CancellationToken::new();
        let learner = tokio::spawn(learner.run(stop_learner.clone()));
        let data_dir = &self.context.config.data_dir;
        let cleanup = delete_when_superseded(data_dir, state.member, channels.durable.subscribe());
        let instance_updates = self.publish_other_instances(state.member);
        let Err(stop) = tokio::select! {
            never = cleanup => match never {},
            never = instance_updates => match never {},
            end = self.write_deliveries(state, replica, &mut channels) => end,
            never = self.publish_commit_index() => match never {},
            never = self.abort_stalling_transfers() => match never {},
        };
        if !matches!(stop, Stop::Cancelled) {
            self.transport.set_muted(true);
        }
        stop_learner.cancel();
        let mut end = learner.await.map_err(|_| Fatal::panicked())?;
        if let LearnerEnd::Raft(LearnerError::AckedEntriesLost { believed, last, .. }) = end
            && archive_only_learner(data_dir) == Some(state.member)
        {
            end = LearnerEnd::Raft(ran_without_standby(believed, last).into());
        }
        let halt = match (stop, end.halt()) {
            (Stop::Halt(halt), _) | (Stop::Cancelled, Some(halt)) => halt,
            (Stop::Cancelled, None) => {
                tracing::info!(index = %replica.checkpoint().index, "stopped replicating");
                return Err(Stop::Cancelled);
            }
            (other, _) => return Err(other),
        };
        if let LearnerEnd::Raft(LearnerError::NewHistory(evidence)) = end {
            return Err(Stop::NewHistory(NewHistory {
                evidence: evidence.to_string(),
                halt,
                needs_restart: true,
            }));
        }
        Err(Stop::Halt(self.with_member_urls(halt).await))
    }

    /// Without a start, the learner waits for a snapshot.
    pub(super) fn new_learner(
        &self,
        member: MemberId,
        durable: RaftIndex,
        start: Option<LogPosition>,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<(Learner, LearnerChannels), Fatal> {
        let (deliveries_in, deliveries) = mpsc::unbounded_channel();
        let (durable, durable_out) = watch::channel(durable);
        let channels = learner::Channels {
            inbox,
            deliveries: deliveries_in,
            durable: durable_out,
            standby_error: self.context.facts().replica.write_error.subscribe(),
            covered: self.context.facts().replica.covered.subscribe(),
            view: self.context.facts().learner.clone(),
        };
        let limit = self.context.config.process.receive_bytes_max;
        let transport = self.transport.clone();
        let mut learner = Learner::new(member, limit, transport, channels);
        if let Some(start) = start {
            learner.follow(start).map_err(|error| Fatal::new(Cause::Failed, error))?;
        }
        let channels = LearnerChannels { deliveries, durable };
        Ok((learner, channels))
    }

    /// Returns [`Stop::Cancelled`] also if the learner has stopped.
    async fn write_deliveries(
        &self,
        state: &mut ReplicationState,
        replica: &mut Replica<EtcdStandby>,
        channels: &mut LearnerChannels,
    ) -> Result<Infallible, Stop> {
        loop {
            let delivery = if replica.checkpoint().phase == checkpoint::Phase::Streaming {
                self.follow(state, replica, channels).await?
            } else {
                self.await_snapshot(channels).await.ok_or(Stop::Cancelled)?
            };
            match delivery {
                Delivery::Snapshot { database, at, installed } => {
                    self.install(state, replica, database, at, channels).await?;
                    installed.notify();
                }
                Delivery::LogFromStart(installed) => {
                    self.clear_standby(replica).await?;
                    installed.notify();
                }
                Delivery::Entries(_) => return Err(Stop::Cancelled),
            }
        }
    }

    /// Applies entries until the learner delivers something else, or replication stops.
    async fn follow(
        &self,
        state: &mut ReplicationState,
        replica: &mut Replica<EtcdStandby>,
        channels: &mut LearnerChannels,
    ) -> Result<Delivery, Stop> {
        self.start_capture(state, replica.checkpoint())?;
        let tap = self.tap_after(replica.checkpoint(), state.member);
        let (entries_in, entries) = mpsc::unbounded_channel();
        let flush = Arc::<Notify>::default();
        let interrupted = CancellationToken::new();
        let input = etcd_syncer_replica::Input {
            entries,
            durable: channels.durable.clone(),
            primary: self.context.primary_members(),
            apply_rules: state.apply_rules.clone(),
            hurry: Some(Arc::clone(&flush)),
            interrupted: interrupted.clone(),
        };
        self.context.control.report(Event::Streams);
        let stop = CancellationToken::new();
        let mut writer = Box::pin(replica.follow(input, &stop));
        let mut delivery = None;
        let mut end = None;
        let mut diverged = None;
        tokio::select! {
            () = self.context.stop.cancelled() => {}
            Some(halt) = self.wait_for_divergence() => diverged = Some(halt),
            () = self.request_flushes(&flush) => {}
            ended = &mut writer => end = Some(ended),
            next = self.forward_entries(state, tap, &mut channels.deliveries, entries_in) => {
                delivery = next;
                if delivery.is_none() {
                    interrupted.cancel();
                }
                // The replica writes the earlier entries, and then finds its input closed.
                end = self.context.unless_stopped(&mut writer).await;
            }
        }
        // The replica finishes only the batch in flight. The next process receives the rest again.
        stop.cancel();
        let end = match end {
            Some(end) => end,
            None => writer.as_mut().await,
        };
        if let (etcd_syncer_replica::FollowEnd::Closed, Some(delivery)) = (&end, delivery) {
            return Ok(delivery);
        }
        let mut halt = end.halt();
        if let Some(halt) = halt.as_mut().filter(|_| end.needs_later_snapshot()) {
            halt.reason.push(&message![hint = self.resync_hint()]);
        }
        Err(halt.or(diverged).into())
    }

    /// Has deferred entries written without waiting for the next revision, while a leader waits for
    /// the standby, or when the primary may be lost and the standby may be promoted.
    async fn request_flushes(&self, flush: &Notify) {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let learner = self.context.facts().learner.borrow();
            let silent = learner.last_heard.map(|last| last.elapsed());
            if learner.is_waited_for || silent.is_some_and(|silent| silent > SILENT_AFTER) {
                flush.notify_waiters();
            }
        }
    }

    /// Lets the next checkpoint list an instance that is attached while this one is active.
    async fn publish_other_instances(&self, learner: MemberId) -> Infallible {
        loop {
            let urls = self.other_instances(&self.transport.members(), learner);
            self.context.control.replica.other_instances.send_replace(urls);
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// Publishes the primary's commit index to the replica, once that index is known.
    async fn publish_commit_index(&self) -> Infallible {
        let facts = self.context.facts();
        let current_from = &self.context.control.replica.current_from;
        loop {
            let is_polled = (facts.proof.borrow().as_ref())
                .is_some_and(|verifier| verifier.committed.is_some());
            let times = {
                let learner = facts.learner.borrow();
                learner.following_since.zip(learner.last_heard)
            };
            if is_polled
                || times.is_some_and(|(since, heard)| heard >= since + COMMIT_INDEX_KNOWN_AFTER)
            {
                let committed = RaftIndex(facts.committed());
                current_from.send_replace(committed);
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// Passes entries to the replica, and returns the first delivery of another kind.
    async fn forward_entries(
        &self,
        state: &mut ReplicationState,
        tap: Option<ArchiveTap>,
        deliveries: &mut mpsc::UnboundedReceiver<Delivery>,
        entries: mpsc::UnboundedSender<Vec<CommittedEntry>>,
    ) -> Option<Delivery> {
        loop {
            match deliveries.recv().await {
                Some(Delivery::Entries(committed)) => {
                    if let Some(tap) = &tap {
                        tap.recorder().append(&committed);
                    }
                    self.capture_entries(state, &committed).await;
                    // If the replica has stopped, it reports the reason itself.
                    let _stopped = entries.send(committed);
                }
                other => return other,
            }
        }
    }

    /// After a removal, the suggested `member add` must list the URLs of all instances.
    pub(super) async fn with_member_urls(&self, mut halt: Halt) -> Halt {
        if halt.cause == Cause::Removed {
            let connections = join::connections(&self.context.config, &self.transport).await;
            halt.reason = connections.complete(&halt.reason);
        }
        halt
    }
}

/// Explains lost acknowledgements whose entries are known to have gone only to the archive.
fn ran_without_standby(believed: RaftIndex, last: RaftIndex) -> Message {
    message![
        "this learner has fed the archive up to index {believed} without a standby, and a leader \
         never resends those entries, but the standby is at index {last}",
        hint = "run `etcd-syncer attach` with this instance's options to replace the learner, and \
                restart etcd-syncer"
    ]
    .with_id("acked-entries-lost")
}
