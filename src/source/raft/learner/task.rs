//! The learner's task, spawned by the raft source: receives messages from the transport, responds
//! to the leader, and delivers committed entries and snapshots to the replica. IO.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_base::etcd::membership::MemberChange;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_base::text::{Command, ToMessage, message};
use etcd_syncer_net::peer::{Inbound, ReceivedSnapshot, Transport};
use etcd_syncer_replica::WriteFailure;
use etcd_syncer_status::LearnerStatus;
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::ack_loss::AckLossDetector;
use super::delivery::{Delivery, Installed};
use super::error::LearnerError;
use super::lag::LagClock;
use super::node::{Event, RaftNode, SnapshotOutcome, check_snapshot, log_start_of};
use super::receive::ReceiveBuffer;
use super::snapshot_wait::{Reaction, SnapshotWait};

pub struct Learner {
    pub(super) us: MemberId,
    receive_bytes_max: usize,
    pub(super) transport: Transport,
    pub(super) channels: Channels,
    pub(super) state: LearnerState,
    lag: LagClock,
    /// The first commit index received from the primary.
    joined_at: Option<RaftIndex>,
    pub(super) started: Instant,
    /// Since when the standby has accepted no writes.
    pub(super) stuck_since: Option<Instant>,
    /// A snapshot that the local log covers. Its request is completed once its index is durable.
    pub(super) covered: Option<ReceivedSnapshot>,
    /// Members whose msgapp stream is not connected, and since when responses to them are withheld.
    pub(super) detached: BTreeMap<MemberId, Instant>,
    pub(super) ack_loss: AckLossDetector,
    /// Whether the primary counts this member as a voter.
    pub(super) is_voter: watch::Receiver<bool>,
    /// The number of dropped messages when this member became a voter.
    pub(super) dropped_before: Option<u64>,
    /// Set once a voter has fallen behind. The transport then acknowledges messages itself, and
    /// delivers no more.
    pub(super) is_discarding: bool,
}

#[derive(Debug)]
pub struct Channels {
    pub inbox: mpsc::Receiver<Inbound>,
    /// Unbounded in length: entries count against the receive limit in bytes until they are
    /// durable.
    pub deliveries: mpsc::UnboundedSender<Delivery>,
    /// The last delivered index that is durable in the standby.
    pub durable: watch::Receiver<RaftIndex>,
    /// Set while the standby accepts no writes.
    pub standby_error: watch::Receiver<Option<WriteFailure>>,
    /// Up to this index, no unwritten entry changes a key, so those entries do not count as lag.
    pub covered: watch::Receiver<RaftIndex>,
    pub view: watch::Sender<LearnerStatus>,
}

pub(super) enum LearnerState {
    Following(Box<ReceiveBuffer>),
    Waiting(SnapshotWait),
    Installing(Installing),
}

/// Messages are ignored during an installation.
#[derive(Debug)]
pub(super) struct Installing {
    done: oneshot::Receiver<()>,
    at: LogPosition,
    /// `None` if the standby is being emptied to replay the log from its first entry.
    pub(super) snapshot: Option<ReceivedSnapshot>,
    /// A snapshot that arrived during the installation.
    pub(super) newer: Option<ReceivedSnapshot>,
}

/// Why the learner stopped.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum LearnerEnd {
    Stopped,
    Removed(String),
    Raft(#[from] LearnerError),
    /// The learner's channels were closed.
    ChannelsClosed,
}

impl ToMessage for LearnerEnd {
    fn to_message(&self) -> etcd_syncer_base::text::Message {
        match self {
            Self::Removed(why) => message![
                "this member was removed from the primary ({why})",
                hint = "add it again with ",
                Command::add_learner(),
                ", then restart etcd-syncer"
            ]
            .with_id("learner-removed"),
            Self::Raft(error) => error.to_message(),
            Self::Stopped => "stopped".into(),
            Self::ChannelsClosed => "the rest of etcd-syncer has stopped".into(),
        }
    }
}

impl LearnerEnd {
    /// `None` if the learner stopped as part of a shutdown.
    pub fn halt(&self) -> Option<Halt> {
        let cause = match self {
            Self::Stopped | Self::ChannelsClosed => return None,
            Self::Removed(_) => Cause::Removed,
            Self::Raft(_) => Cause::Halted,
        };
        Some(Halt::new(cause, self))
    }
}

/// How many messages are taken from the inbox before other events are handled.
const MESSAGES_PER_TURN: usize = 256;

impl Learner {
    /// Creates a learner that waits for a snapshot until `follow` is called. `receive_bytes_max`
    /// limits all data that is received and not yet durable.
    pub fn new(
        us: MemberId,
        receive_bytes_max: usize,
        transport: Transport,
        channels: Channels,
    ) -> Self {
        Self {
            us,
            receive_bytes_max,
            is_voter: transport.is_voter(),
            transport,
            channels,
            state: LearnerState::Waiting(SnapshotWait::default()),
            lag: LagClock::new(RaftIndex(0)),
            joined_at: None,
            started: Instant::now(),
            stuck_since: None,
            covered: None,
            detached: BTreeMap::new(),
            ack_loss: AckLossDetector::default(),
            dropped_before: None,
            is_discarding: false,
        }
    }

    /// Resumes from the standby's position. The members' URLs are needed because etcd refuses to
    /// add a member whose URL is in use. The current URLs are good enough, as they seldom change.
    pub fn follow(&mut self, from: LogPosition) -> Result<(), LearnerError> {
        let index = from.index;
        let mut members = self.transport.members();
        members.retain(|member| from.members.contains(member.id));
        if from.members.voters.contains(&self.us) {
            self.transport.set_voter();
        }
        let node = RaftNode::new(self.us, from, members)?;
        let buffer = ReceiveBuffer::new(node, self.receive_bytes_max);
        self.state = LearnerState::Following(Box::new(buffer));
        let now = Some(Instant::now());
        let view = &self.channels.view;
        view.send_modify(|view| view.following_since = now);
        self.lag = LagClock::new(index);
        self.transport.set_durable(index);
        Ok(())
    }

    /// Runs until it is stopped or fails. Mutes the transport unless `stop` was the cause.
    ///
    /// # Cancel safety
    /// Not cancel safe; use `stop`.
    pub async fn run(mut self, stop: CancellationToken) -> LearnerEnd {
        self.publish();
        let end = loop {
            if let Err(end) = self.handle_next_event(&stop).await {
                break end;
            }
        };
        if !matches!(end, LearnerEnd::Stopped) {
            // A response could acknowledge entries that will never be durable, and would make a
            // leader resend its snapshot at every heartbeat (rules H16 and H13).
            self.transport.set_muted(true);
        }
        self.publish();
        end
    }

    async fn handle_next_event(&mut self, stop: &CancellationToken) -> Result<(), LearnerEnd> {
        let timeout = [self.state.poll_timeout(), self.next_snapshot_check()];
        let timeout = timeout.into_iter().flatten().min();
        let channels = &mut self.channels;
        tokio::select! {
            // The order matters: a new durable index must be acknowledged before stopping, and one
            // from before an installation belongs to the old log.
            biased;
            changed = channels.durable.changed() => {
                changed.map_err(|_| LearnerEnd::ChannelsClosed)?;
                self.take_durable()?;
            }
            () = stop.cancelled() => return Err(LearnerEnd::Stopped),
            installed = self.state.installed() => {
                installed.map_err(|_| LearnerEnd::ChannelsClosed)?;
                self.finish_installation()?;
            }
            inbound = channels.inbox.recv() => {
                self.receive(inbound.ok_or(LearnerEnd::ChannelsClosed)?)?;
                for _ in 1..MESSAGES_PER_TURN {
                    let Ok(inbound) = self.channels.inbox.try_recv() else { break };
                    self.receive(inbound)?;
                }
            }
            Ok(()) = channels.standby_error.changed() => {}
            Ok(()) = channels.covered.changed() => {}
            Ok(()) = self.is_voter.changed() => {}
            Some(()) = OptionFuture::from(timeout.map(sleep_until)) => {}
        }
        let now = Instant::now();
        self.watch_standby(now);
        self.serve_as_voter();
        if let LearnerState::Following(buffer) = &mut self.state {
            buffer.handle_timeout(now)?;
        }
        self.flush_node(now)
    }

    fn take_durable(&mut self) -> Result<(), LearnerEnd> {
        let index = *self.channels.durable.borrow_and_update();
        if let LearnerState::Following(buffer) = &mut self.state
            && index > buffer.node.durable()
        {
            buffer.handle_durable(Instant::now(), index)?;
            self.transport.set_durable(index);
        }
        Ok(())
    }

    fn receive(&mut self, inbound: Inbound) -> Result<(), LearnerEnd> {
        match inbound {
            Inbound::Message(message) => self.receive_message(message),
            Inbound::Snapshot(snapshot) => self.receive_snapshot(snapshot),
            Inbound::Removed { by } => Err(LearnerEnd::Removed(format!("reported by member {by}"))),
            Inbound::ClusterMismatch { at, theirs } => {
                let theirs = theirs.map_or("of another cluster".to_owned(), |id| id.to_string());
                tracing::warn!(
                    member = %at,
                    cluster = theirs,
                    "a member's peer URL is served by another cluster"
                );
                Ok(())
            }
            Inbound::Unknown { from, what } => {
                Err(LearnerEnd::Raft(LearnerError::Other(message![
                    "member {from} sent data that this version of etcd-syncer does not support: \
                     {what}",
                    hint = "upgrade etcd-syncer"
                ])))
            }
        }
    }

    fn receive_message(&mut self, message: Message) -> Result<(), LearnerEnd> {
        let now = Instant::now();
        let are_acks_delivered = self.check_ack_delivery(now, &message);
        match &mut self.state {
            LearnerState::Following(buffer) => {
                buffer.handle_message(now, message)?;
                if buffer.suspects_new_history() || !are_acks_delivered {
                    return Ok(());
                }
            }
            LearnerState::Waiting(waiting) => {
                match waiting.handle_message(now, self.us, &message) {
                    Reaction::Ignore => {}
                    Reaction::Respond(response) => self.send(&response),
                    Reaction::LogFromStart => {
                        tracing::info!(
                            event = "log-from-first-entry",
                            "the leader is sending its log from the first entry: emptying the \
                             standby to apply it"
                        );
                        self.deliver(LogPosition::default(), None, Delivery::LogFromStart)?;
                    }
                }
            }
            LearnerState::Installing(_) => {}
        }
        self.channels.view.send_modify(|view| view.last_heard = Some(now));
        Ok(())
    }

    fn receive_snapshot(&mut self, snapshot: ReceivedSnapshot) -> Result<(), LearnerEnd> {
        let message = Message::clone(&snapshot.message);
        match &mut self.state {
            LearnerState::Following(buffer) => match buffer.handle_snapshot(message)? {
                SnapshotOutcome::Covered => self.covered = Some(snapshot),
                SnapshotOutcome::Needed => return self.install(snapshot),
                SnapshotOutcome::Stale => {
                    let member = snapshot.offer().from;
                    tracing::debug!(%member, "ignored a snapshot of a past term");
                }
            },
            LearnerState::Waiting(_) => {
                check_snapshot(self.us, &message)?;
                return self.install(snapshot);
            }
            LearnerState::Installing(installing) => installing.newer = Some(snapshot),
        }
        Ok(())
    }

    fn install(&mut self, snapshot: ReceivedSnapshot) -> Result<(), LearnerEnd> {
        let database = snapshot.database.clone();
        let at = log_start_of(&snapshot.message);
        self.deliver(at.clone(), Some(snapshot), |installed| Delivery::Snapshot {
            database,
            at,
            installed,
        })
    }

    fn deliver(
        &mut self,
        at: LogPosition,
        snapshot: Option<ReceivedSnapshot>,
        delivery: impl FnOnce(Installed) -> Delivery,
    ) -> Result<(), LearnerEnd> {
        let (installed, done) = oneshot::channel();
        // Deliver the earlier entries first.
        self.flush_node(Instant::now())?;
        self.state = LearnerState::Installing(Installing { done, at, snapshot, newer: None });
        self.send_delivery(delivery(Installed(installed)))
    }

    fn send_delivery(&self, delivery: Delivery) -> Result<(), LearnerEnd> {
        self.channels.deliveries.send(delivery).map_err(|_| LearnerEnd::ChannelsClosed)
    }

    /// Resumes following the log after an installation.
    fn finish_installation(&mut self) -> Result<(), LearnerEnd> {
        let LearnerState::Installing(installing) = &mut self.state else {
            return Ok(());
        };
        let at = std::mem::take(&mut installing.at);
        let snapshot = installing.snapshot.take();
        let newer = installing.newer.take();
        self.follow(at)?;
        match (snapshot, newer) {
            (Some(snapshot), Some(newer)) => {
                snapshot.installed();
                self.receive_snapshot(newer)
            }
            (Some(snapshot), None) | (None, Some(snapshot)) => self.receive_snapshot(snapshot),
            (None, None) => Ok(()),
        }
    }

    /// Drains the node's responses, entries and events. The responses acknowledge only durable
    /// entries, so they can be sent first.
    fn flush_node(&mut self, now: Instant) -> Result<(), LearnerEnd> {
        self.send_responses(now);
        self.complete_covered_snapshot();
        let LearnerState::Following(buffer) = &mut self.state else {
            return Ok(());
        };
        let node = &mut buffer.node;
        let entries: Vec<_> = std::iter::from_fn(|| node.poll_committed()).collect();
        let events: Vec<_> = std::iter::from_fn(|| node.poll_event()).collect();
        let commit = node.leader_commit();
        self.lag.note(now, commit);
        if commit > RaftIndex(0) {
            self.joined_at.get_or_insert(commit);
        }
        let covered = *self.channels.covered.borrow_and_update();
        self.lag.release(node.durable().max(covered));
        if !entries.is_empty() {
            self.send_delivery(Delivery::Entries(entries))?;
        }
        for event in events {
            self.note(&event)?;
        }
        self.publish();
        Ok(())
    }

    fn note(&mut self, event: &Event) -> Result<(), LearnerEnd> {
        match event {
            Event::Leader(leader, term) => {
                tracing::info!(%leader, %term, "the primary has a leader")
            }
            Event::Members(index, change) => {
                // Changes that predate joining are not logged.
                if self.joined_at.is_some_and(|joined| *index > joined) {
                    tracing::info!(
                        event = "membership-changed",
                        %index, %change,
                        "the primary's membership changed"
                    );
                }
                self.transport.refresh();
                if *change == MemberChange::Removed(self.us) {
                    return Err(LearnerEnd::Removed(format!("by the entry at index {index}")));
                }
                if *change == MemberChange::Promoted(self.us) {
                    self.transport.set_voter();
                }
            }
        }
        Ok(())
    }

    fn publish(&self) {
        let LearnerState::Following(buffer) = &self.state else {
            return;
        };
        let node = &buffer.node;
        self.channels.view.send_modify(|view| {
            view.received = node.last_index();
            view.committed = node.committed();
            view.leader_commit = node.leader_commit();
            view.durable = node.durable();
            view.acknowledged = node.acknowledged();
            view.leader = node.leader();
            view.term = node.term();
            view.behind_since = self.lag.behind_since();
            view.held_bytes = buffer.held_bytes();
            view.counts = buffer.counts();
            view.is_waited_for = self.covered.is_some() || buffer.waits_for_standby();
        });
    }
}

impl LearnerState {
    fn poll_timeout(&self) -> Option<Instant> {
        match self {
            Self::Following(buffer) => buffer.poll_timeout(),
            Self::Waiting(_) | Self::Installing(_) => None,
        }
    }

    /// Waits until the installation finishes; never resolves in other states.
    async fn installed(&mut self) -> Result<(), oneshot::error::RecvError> {
        match self {
            Self::Installing(installing) => (&mut installing.done).await,
            Self::Following(_) | Self::Waiting(_) => std::future::pending().await,
        }
    }
}
